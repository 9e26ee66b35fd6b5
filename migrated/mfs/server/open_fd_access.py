"""Access to files that a process has open but that its user could not open again.

A process may have dropped root, or have its output redirected to another user's file. The restore on the host must
reopen such files. So they are collected as root before the file server starts, along with the names that lead to them,
and the server falls back to them when access is denied. This grants nothing that the process does not already have.

Files opened while away are open in the file server. That proves the right of access to the next server, and when the
process returns home. For example, the creator of a read-only file can keep writing to it, though a new open fails.
"""

import contextlib
import os
import stat
from collections.abc import Iterable, Iterator, Mapping
from pathlib import PurePosixPath
from typing import NamedTuple

from migrated.linux import syscalls
from migrated.mfs.protocol.content_digests import TABLE_NAME
from migrated.probe.fds import open_flags

_PATH_FLAGS = os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC
# Access mode 3 opens a file for neither reading nor writing.
_MODES = {3: os.F_OK, os.O_RDONLY: os.R_OK, os.O_WRONLY: os.W_OK, os.O_RDWR: os.R_OK | os.W_OK}


class Grants:
    """Descriptors that the server falls back to when its user is denied access.

    `names` maps a directory's device and inode, and a name, to an O_PATH descriptor. `files` maps device, inode and
    access mode to a newly opened descriptor. Files that are written are not among them: the server borrows those.
    """

    def __init__(self) -> None:
        self.names: dict[tuple[int, int, bytes], int] = {}
        self.files: dict[tuple[int, int, int], int] = {}

    @classmethod
    def collect(
        cls, in_use: Iterable[Use], uid: int, gid: int, groups: tuple[int, ...], server: int | None = None
    ) -> Grants:
        """Open those files of `in_use` that the user may not open. Raises OSError.

        The caller must be root and single-threaded, and share the processes' mounts. `server` is the PID of their
        previous file server, whose open files are included.
        """
        made = cls()
        if not uid:
            return made
        root = os.open("/", os.O_PATH | os.O_CLOEXEC)
        try:
            uses = [*in_use, *(_served(server) if server is not None else ())]
            for use in _refused(root, uses, uid, gid, groups):
                with contextlib.suppress(OSError):  # deleted or renamed: it cannot be found by its name anyway
                    made._add(root, use)
        finally:
            os.close(root)
        return made

    def open_name(self, parent: tuple[int, int], name: bytes) -> int | None:
        """A new O_PATH descriptor of a name the user may not look up; None when it is not granted."""
        return _copy(self.names.get((*parent, name)))

    def open_file(self, key: tuple[int, int], flags: int) -> int | None:
        """A new descriptor of a file the user may not open; None when it is not granted."""
        return None if flags & os.O_TRUNC else _copy(self.files.get((*key, flags & os.O_ACCMODE)))

    def close(self) -> None:
        """Close all descriptors."""
        for descriptor in (*self.names.values(), *self.files.values()):
            os.close(descriptor)
        self.names.clear()
        self.files.clear()

    def _add(self, root: int, use: Use) -> None:
        directory = root
        for name in PurePosixPath(use.path).parts[1:]:
            above = os.stat(directory)
            key = (above.st_dev, above.st_ino, os.fsencode(name))
            if key not in self.names:
                self.names[key] = os.open(name, _PATH_FLAGS, dir_fd=directory)
            directory = self.names[key]
        status = os.stat(use.link)
        file = (status.st_dev, status.st_ino, use.access)
        if stat.S_ISREG(status.st_mode) and use.access == os.O_RDONLY and file not in self.files:
            self.files[file] = os.open(use.link, use.access | os.O_CLOEXEC)


class Use(NamedTuple):
    """A file in use: its path as seen by the caller, its link in /proc, and its access mode."""

    path: str
    link: str
    access: int


def uses_of(pid: int) -> Iterator[Use]:
    """A process's executable, working directory, open files and mapped files.

    O_PATH proves no access and is skipped.
    """
    base = f"/proc/{pid}"
    links = {f"{base}/exe": os.O_RDONLY, f"{base}/cwd": os.O_RDONLY}
    with contextlib.suppress(OSError):
        links |= {f"{base}/map_files/{name}": os.O_RDONLY for name in os.listdir(f"{base}/map_files")}
        for number in os.listdir(f"{base}/fd"):
            with contextlib.suppress(OSError):
                if not (flags := open_flags(pid, number)) & os.O_PATH:
                    links[f"{base}/fd/{number}"] = flags & os.O_ACCMODE
    for link, access in links.items():
        with contextlib.suppress(OSError):
            path = os.readlink(link)
            if path.startswith("/") and stat.S_IFMT(os.stat(link).st_mode) in (stat.S_IFREG, stat.S_IFDIR):
                yield Use(path, link, access)


def open_served(
    server: int, pid: int, path: str, flags: int, served: Mapping[tuple[int, int], list[Use]] | None = None
) -> int | None:
    """Open `path` as process `pid` sees it, provided that the file server `server` has it open in the same mode.

    Returns None otherwise. `served`: the server's `served_files`, if the caller has them. Raises OSError.
    """
    try:
        key = _key(link := f"/proc/{pid}/root{path}")
    except FileNotFoundError, NotADirectoryError:
        return None
    uses = (served_files(server) if served is None else served).get(key, ())
    if not any(use.path == path and use.access == flags & os.O_ACCMODE for use in uses):
        return None
    fd = os.open(link, flags | os.O_NOFOLLOW | os.O_CLOEXEC)
    if _key(fd) == key:
        return fd
    os.close(fd)
    return None


def served_files(server: int) -> dict[tuple[int, int], list[Use]]:
    """A file server's open files by device and inode number.  Raises OSError."""
    found: dict[tuple[int, int], list[Use]] = {}
    for use in _served(server):
        with contextlib.suppress(OSError):  # closed just now
            found.setdefault(_key(use.link), []).append(use)
    return found


def _key(file: int | str) -> tuple[int, int]:
    status = os.stat(file)
    return status.st_dev, status.st_ino


def _served(server: int) -> list[Use]:
    """The regular files that a file server has open for its guest, without O_PATH descriptors."""
    found = []
    for number in os.listdir(f"/proc/{server}/fd"):
        link = f"/proc/{server}/fd/{number}"
        with contextlib.suppress(OSError):
            flags = open_flags(server, number)
            if not flags & os.O_PATH and stat.S_ISREG(os.stat(link).st_mode):
                found.append(Use(os.readlink(link), link, flags & os.O_ACCMODE))
    return [use for use in found if TABLE_NAME not in use.path]  # that is the server's own, and no guest may have it


@syscalls.keeping_parent_death_signal()
def _refused(root: int, uses: list[Use], uid: int, gid: int, groups: tuple[int, ...]) -> list[Use]:
    """The `uses` that the user is denied, by an access check as that user. Paths are resolved from `root`."""
    own_groups, own_gid = os.getgroups(), os.getegid()
    os.setgroups(groups)
    os.setegid(gid)
    os.seteuid(uid)
    try:
        return [
            use
            for use in uses
            if not os.access(use.path.lstrip("/") or ".", _MODES[use.access], dir_fd=root, effective_ids=True)
        ]
    finally:
        os.seteuid(0)
        os.setegid(own_gid)
        os.setgroups(own_groups)


def _copy(descriptor: int | None) -> int | None:
    return None if descriptor is None else os.dup(descriptor)
