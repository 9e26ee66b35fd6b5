"""Notices, and on request delays, the execve(2) of single files.  Source: fanotify(7).

A mark is on the inode, so it concerns every process of the machine, also those of other containers.  A delayed process
sleeps until `allow` is called or the group's owner ends.

The kernel fails a delayed exec if it has no memory for the event, or no descriptor when the event is read.  It always
finds the memory for an unlimited queue, and that of delayed execs is bounded by the number of processes.  Execs that
are only noticed have a limited queue of their own, whose overflow harms nobody.
"""

import contextlib
import ctypes
import logging
import os
import select
import struct
from collections.abc import Iterable
from typing import Final, NamedTuple

import msgspec

from migrated.linux.disks.file_systems import file_system_of
from migrated.linux.libc import libc
from migrated.linux.limits.notify_account import fanotify_group
from migrated.linux.limits.shortage import check_spare_descriptors, is_shortage

_log = logging.getLogger(__name__)
_OPEN_EXEC, _OPEN_EXEC_PERM = 0x1000, 0x40000
_CLOEXEC, _NONBLOCK, _CLASS_CONTENT, _UNLIMITED_QUEUE, _REPORT_TID = 0x1, 0x2, 0x4, 0x10, 0x100
_ADD, _FLUSH, _ALLOW = 0x1, 0x80, 0x1
_AT_FDCWD: Final = -100
_EVENT: Final = struct.Struct("=8xQii")  # struct fanotify_event_metadata
_RESPONSE: Final = struct.Struct("=iI")
_READ_BYTES: Final = 16 * _EVENT.size
_SET_IDS: Final = 0o6000


class ProgramFile(msgspec.Struct, frozen=True, array_like=True):
    """A file that may be marked."""

    path: str
    device: int
    inode: int


class ExecEvent(NamedTuple):
    """One exec.  `fd`: a descriptor of the file.  `tid`: 0 for a process that is invisible in our PID namespace."""

    mask: int
    fd: int
    tid: int

    @property
    def is_delayed(self) -> bool:
        """Whether the process waits for `allow`."""
        return bool(self.mask & _OPEN_EXEC_PERM)


def markable(path: str) -> ProgramFile | None:
    """The file, if a mark on it is safe.  May block.

    The kernel opens the file for each event, and fails the exec if it cannot, so the file system must be a local one.
    The catcher cannot answer while it seizes a process, so an exec must cause only one event: a script and the dynamic
    loader are followed or preceded by another file.
    """
    with contextlib.suppress(OSError, ValueError):
        path = os.path.realpath(path)
        if not os.path.isfile(path) or os.path.basename(path).startswith(("ld-", "ld.so")):
            return None
        with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC), "rb", buffering=0) as file:
            status, is_local = os.fstat(file.fileno()), file_system_of(file.fileno()).is_local
            if is_local and not status.st_mode & _SET_IDS and file.read(5) == b"\x7fELF\x02":
                return ProgramFile(path, status.st_dev, status.st_ino)
    return None


class ExecEvents:
    """`fd` is readable when there are events.  The constructor raises OSError if it gets no permission events."""

    def __init__(self) -> None:
        flags, event_flags = _CLOEXEC | _NONBLOCK | _REPORT_TID, os.O_RDONLY | os.O_CLOEXEC
        with contextlib.ExitStack() as held:
            self._delaying = fanotify_group(flags | _CLASS_CONTENT | _UNLIMITED_QUEUE, event_flags)
            held.callback(os.close, self._delaying)
            self._noticing = fanotify_group(flags, event_flags)
            held.callback(os.close, self._noticing)
            self._ready = held.enter_context(select.epoll())
            for group in (self._noticing, self._delaying):
                self._ready.register(group, select.EPOLLIN)
            self._held = held.pop_all()
        self.fd = self._ready.fileno()

    def close(self) -> None:
        """Remove all marks, and let all execs go on."""
        self._held.close()

    def mark(self, noticed: Iterable[ProgramFile], delayed: Iterable[ProgramFile]) -> None:
        """Replace all marks.  A file that has been replaced or removed gets none, and its execs run at home."""
        for group, files, mask in ((self._delaying, delayed, _OPEN_EXEC_PERM), (self._noticing, noticed, _OPEN_EXEC)):
            libc.fanotify_mark(group, _FLUSH, 0, _AT_FDCWD, None)
            for file in files:
                try:
                    _mark(group, file, mask)
                except OSError as error:
                    if is_shortage(error):
                        _log.warning("placement.not_marked", extra={"path": file.path, "why": error.strerror})

    def read(self) -> list[ExecEvent]:
        """The next events.  Pass each to `allow`.

        Raises OSError if descriptors are short.  The unread execs then go on when this object or its process ends.
        """
        events: list[ExecEvent] = []
        for group, _ in self._ready.poll(0):
            if group == self._delaying:
                check_spare_descriptors()
            with contextlib.suppress(BlockingIOError):  # the process has been killed
                events += map(ExecEvent._make, _EVENT.iter_unpack(os.read(group, _READ_BYTES)))
        return [event for event in events if event.fd >= 0]  # the others report an overflow

    def allow(self, event: ExecEvent) -> None:
        """Let a delayed exec go on, and close the event's descriptor."""
        if event.is_delayed:
            with contextlib.suppress(FileNotFoundError):  # the process has been killed
                os.write(self._delaying, _RESPONSE.pack(event.fd, _ALLOW))
        os.close(event.fd)


def _mark(group: int, file: ProgramFile, mask: int) -> None:
    fd = os.open(file.path, os.O_PATH | os.O_CLOEXEC)
    try:
        is_same = (status := os.fstat(fd)).st_ino == file.inode and status.st_dev == file.device
        if is_same and libc.fanotify_mark(group, _ADD, mask, _AT_FDCWD, b"/proc/self/fd/%d" % fd) < 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    finally:
        os.close(fd)
