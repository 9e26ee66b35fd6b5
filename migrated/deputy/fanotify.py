"""Notices and delays the opens of single files.  Source: fanotify(7).

With OPEN_PERM the opener sleeps until `allow` is called or the group is closed, as it is when its process ends.  Only a
fatal signal ends that sleep.
"""

import contextlib
import ctypes
import errno
import os
import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from migrated.linux import kernel_features
from migrated.linux.cached_stat import stat_cached
from migrated.linux.kernel_features import Feature
from migrated.linux.libc import libc
from migrated.linux.limits.notify_account import fanotify_group

OPEN, OPEN_PERM, OPEN_EXEC_PERM = 0x20, 0x10000, 0x40000
_PERMISSIONS: Final = OPEN_PERM | OPEN_EXEC_PERM
_CLOEXEC, _NONBLOCK, _CLASS_CONTENT, _UNLIMITED_QUEUE, _REPORT_TID = 0x1, 0x2, 0x4, 0x10, 0x100
_ADD, _REMOVE, _ALLOW = 0x1, 0x2, 0x1
_IGNORED_MASK: Final = 0x20
_AT_FDCWD: Final = -100
_EVENT: Final = struct.Struct("=IBBHQii")  # struct fanotify_event_metadata
_RESPONSE: Final = struct.Struct("=iI")
_groups: set[int] = set()
"""The descriptors of this process's groups."""


class OpenEvent(NamedTuple):
    """One open.  The receiver closes `fd`, a descriptor of the file.  `tid` is 0 outside our PID namespace."""

    is_waiting: bool
    fd: int
    tid: int


class FanotifyGroup:
    """A fanotify group.  The constructor raises OSError if the kernel has no permission events."""

    def __init__(self) -> None:
        if not kernel_features.has(Feature.OPEN_PERMISSION):
            raise OSError(errno.ENOSYS, "the kernel has no fanotify permission events")
        flags = _CLOEXEC | _NONBLOCK | _CLASS_CONTENT | _UNLIMITED_QUEUE | _REPORT_TID
        self.fd = fanotify_group(flags, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        _groups.add(self.fd)

    def mark(self, fd: int, events: int) -> None:
        """Report these events too for the file that `fd`, which may be an O_PATH one, refers to.  Raises OSError."""
        _checked(libc.fanotify_mark(self.fd, _ADD, events, _AT_FDCWD, b"/proc/self/fd/%d" % fd))

    def unmark(self, fd: int) -> None:
        """Report no more events for the file.  Does nothing if it has no mark."""
        libc.fanotify_mark(self.fd, _REMOVE, OPEN | _PERMISSIONS, _AT_FDCWD, b"/proc/self/fd/%d" % fd)

    def next_event(self) -> OpenEvent | None:
        """The oldest unread event; None if there is none.

        Raises OSError if the kernel cannot open the file for us, and the opener then gets EPERM.
        """
        try:
            *_, events, fd, tid = _EVENT.unpack(os.read(self.fd, _EVENT.size))
        except BlockingIOError:
            return None
        return OpenEvent(bool(events & _PERMISSIONS), fd, tid)

    def allow(self, event: OpenEvent) -> None:
        """Let a waiting opener go on.  Raises FileNotFoundError if it has been killed."""
        os.write(self.fd, _RESPONSE.pack(event.fd, _ALLOW))

    def close(self) -> None:
        """Remove all marks and let all openers go on.  Blocks for some milliseconds."""
        _groups.discard(self.fd)
        os.close(self.fd)


@contextlib.contextmanager
def own_exec_unwatched(path: str) -> Iterator[None]:
    """Within the block, no exec of this file waits for this process, which may thus wait for one.  Raises OSError."""
    with contextlib.ExitStack() as undo:
        undo.callback(os.close, fd := os.open(path, os.O_PATH | os.O_CLOEXEC))
        target = OPEN_EXEC_PERM, _AT_FDCWD, b"/proc/self/fd/%d" % fd
        for group in list(_groups):
            if libc.fanotify_mark(group, _ADD | _IGNORED_MASK, *target) == 0:  # else the file can have no mark
                undo.callback(libc.fanotify_mark, group, _REMOVE | _IGNORED_MASK, *target)
        yield


def open_to_mark(link: str, file: tuple[int, int]) -> int:
    """An O_PATH descriptor for `link` in /proc, which must lead to this device and inode.  Raises OSError."""
    fd = os.open(link, os.O_PATH | os.O_CLOEXEC)
    try:
        status = stat_cached(path := f"/proc/self/fd/{fd}")
        if (status.st_dev, status.st_ino) != file:
            raise FileNotFoundError(f"{link} has been closed")
        # The kernel opens the file for us at each event, and fails the opener if it cannot, as with root_squash.
        if not os.access(path, os.R_OK):
            raise PermissionError("root may not read the file")
    except OSError:
        os.close(fd)
        raise
    return fd


def _checked(result: int) -> int:
    if result < 0:
        raise OSError(ctypes.get_errno(), f"no fanotify mark could be set: {os.strerror(ctypes.get_errno())}")
    return result
