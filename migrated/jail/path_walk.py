"""Resolves a path from outside a jail as the kernel would for a thread inside it.

The kernel does that in one call only for an absolute path within one mount.  Otherwise absolute symbolic links would
lead to the caller's root, and /proc/self to the caller.  Source: path_resolution(7).
"""

import contextlib
import errno
import functools
import os
import stat
from collections.abc import Callable, Mapping
from typing import Final

from migrated.core.login_rights import LOGIN_CAPABILITIES
from migrated.linux.cached_stat import stat_cached
from migrated.linux.credentials import Credentials, acting_as
from migrated.linux.procfs import some_status_fields
from migrated.linux.syscalls import open_on_mount, set_effective_capabilities
from migrated.probe.maps import as_process_gone, own_id

AT_FDCWD: Final = -100
_LINKS_MAX: Final = 40
_ONLY_PATH: Final = os.O_PATH | os.O_CLOEXEC


class Unresolved(Exception):
    """The lookup has failed in /proc, where the thread itself may have more rights than its user."""


def open_descriptor(tid: int, fd: int) -> int:
    """An O_PATH descriptor for what a thread has open as `fd`, which may be AT_FDCWD.  Raises OSError."""
    return os.open(f"/proc/{tid}/cwd" if fd == AT_FDCWD else f"/proc/{tid}/fd/{fd}", _ONLY_PATH)


def user_of(status: Mapping[str, str]) -> Credentials:
    """The ids with which a thread uses files, from its `read_status`."""
    groups = tuple(map(int, status["Groups"].split()))
    return Credentials(int(status["Uid"].split()[3]), int(status["Gid"].split()[3]), groups)


def open_path(
    tid: int,
    start: int,
    path: bytes,
    proc_device: int,
    *,
    follows: bool,
    on_step: Callable[[int, bytes], None] | None = None,
) -> int:
    """An O_PATH descriptor for `path`, looked up with the thread's rights from the descriptor `start` of this process.

    `proc_device`: that of the jail's /proc.  `follows`: a symbolic link at the end is followed.  `on_step` is
    called before each name is looked up.  Raises the OSError that the thread would get, Unresolved, or ProcessGone.
    """
    with as_process_gone(tid):  # parsing all fields would take as long as the rest of an emulated stat(2)
        status = some_status_fields(tid, "Uid", "Gid", "Groups", "NStgid", "NSpid", "CapPrm")
    process, thread = own_id(status, "NStgid"), own_id(status, "NSpid")
    own_names = {b"self": b"%d" % process, b"thread-self": b"%d/task/%d" % (process, thread)}
    with contextlib.ExitStack() as opened:

        def enter(name: bytes, directory: int | None, flags: int = 0) -> int:
            fd = os.open(name, _ONLY_PATH | flags, dir_fd=directory)
            opened.callback(os.close, fd)
            return fd

        try:
            root = enter(b"/proc/%d/root" % tid, None)
        except OSError as error:
            raise Unresolved from error
        here, left, links = root if path.startswith(b"/") else start, _names(path), 0
        with acting_as(user_of(status)):
            if on_step is None and path.startswith(b"/") and (fd := _open_at_once(root, path, follows)) is not None:
                return fd
            status_of = functools.cache(_status)  # no descriptor is closed during the walk
            if os.geteuid() and (held := int(status["CapPrm"], 16) & LOGIN_CAPABILITIES):
                set_effective_capabilities(held)  # without them, the thread's links in /proc may not be followed
            while left:
                name, is_in_proc = left.pop(), status_of(here)[0] == proc_device
                if is_in_proc and name in own_names:
                    if left or follows:
                        left += _names(own_names[name])
                        continue
                elif name == b".." and status_of(here) == status_of(root):
                    name = b"."
                if on_step is not None:
                    on_step(here, name)
                try:
                    found = enter(name, here, os.O_NOFOLLOW)
                    if not (stat.S_ISLNK(status_of(found)[2]) and (left or follows)):
                        here = found
                    elif (links := links + 1) > _LINKS_MAX:
                        raise OSError(errno.ELOOP, os.strerror(errno.ELOOP))
                    elif is_in_proc:
                        here = enter(name, here)  # a link such as fd/1 leads to the file itself, not to a path
                    else:
                        target = os.readlink(b"", dir_fd=found)
                        here, left = root if target.startswith(b"/") else here, left + _names(target)
                except OSError as error:
                    if is_in_proc:
                        raise Unresolved from error
                    raise
        return os.dup(here)


def _open_at_once(root: int, path: bytes, follows: bool) -> int | None:
    """None if the absolute `path` leaves the root's mount, or a rename has disturbed the lookup."""
    try:
        return open_on_mount(root, path, _ONLY_PATH | (0 if follows else os.O_NOFOLLOW))
    except OSError as error:
        if error.errno not in (errno.EXDEV, errno.EAGAIN):
            raise
        return None


def _names(path: bytes) -> list[bytes]:
    """The components of a path, the last one first.  A slash at the end demands a directory, as a dot does."""
    names = [name for name in reversed(path.split(b"/")) if name]
    return [b".", *names] if names and path.endswith(b"/") else names


def _status(fd: int) -> tuple[int, int, int]:
    status = stat_cached(f"/proc/self/fd/{fd}")
    return status.st_dev, status.st_ino, stat.S_IFMT(status.st_mode)
