"""Notices that another process opens, reads or writes a file.  Source: fanotify(7).

Unlike inotify, it tells the server's own accesses from those of others.  It needs no privileges, and delays nobody.

It does not notice a process that has only seen a name or its attributes, or that reads through an older mapping.
"""

import contextlib
import ctypes
import errno
import os
import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from migrated.linux import fs_syscalls
from migrated.linux.libc import libc
from migrated.linux.limits.notify_account import fanotify_group

_WRITES: Final = 0x2 | 0x4 | 0x8  # FAN_MODIFY, FAN_ATTRIB, FAN_CLOSE_WRITE (which ends a mapping)
_USES: Final = _WRITES | 0x1 | 0x20  # FAN_ACCESS, FAN_OPEN
_OVERFLOW: Final = 0x4000
_FLAGS: Final = 0x1 | 0x2 | 0x200  # FAN_CLOEXEC, FAN_NONBLOCK, FAN_REPORT_FID
_ADD, _REMOVE = 0x1, 0x2
_AT_FDCWD: Final = -100
_EVENT: Final = struct.Struct("=I4xQ4xi")  # struct fanotify_event_metadata: length, mask, PID
_HANDLE: Final = struct.Struct("=12xI4x")  # struct fanotify_event_info_fid, up to the handle: its length
_READ_BYTES: Final = 16 << 10


class UseMark(NamedTuple):
    """A watched file: its fanotify group and its file handle."""

    group: int
    handle: bytes


class UseWatch:
    """The working directory must be /proc/self/fd."""

    def __init__(self) -> None:
        self._groups: list[int] = []
        self._pid = os.getpid()

    def add(self, fd: int) -> UseMark:
        """Watch the file of an O_PATH descriptor.  It must be readable.  Raises OSError."""
        handle, index = fs_syscalls.handle_of(fd)[1], 0
        while True:
            if is_first := index == len(self._groups):
                self._groups.append(fanotify_group(_FLAGS, os.O_RDONLY))
            try:
                _checked(libc.fanotify_mark(self._groups[index], _ADD, _USES, _AT_FDCWD, b"%d" % fd))
            except OSError as error:
                if is_first:
                    os.close(self._groups.pop())
                if is_first or error.errno != errno.EXDEV:  # a btrfs subvolume needs a group of its own
                    raise
                index += 1
            else:
                return UseMark(self._groups[index], handle)

    def remove(self, fd: int, mark: UseMark) -> None:
        """Stop watching a file.  If it is no longer readable, its events keep coming."""
        libc.fanotify_mark(mark.group, _REMOVE, _USES, _AT_FDCWD, b"%d" % fd)

    def used(self) -> Iterator[tuple[UseMark | None, bool]]:
        """The files that others have used since the last call, and whether to change them.  None: events were lost."""
        for group in self._groups:
            with contextlib.suppress(BlockingIOError):
                while events := os.read(group, _READ_BYTES):
                    yield from self._of_others(group, events)

    def _of_others(self, group: int, events: bytes) -> Iterator[tuple[UseMark | None, bool]]:
        at = 0
        while at < len(events):
            length, mask, pid = _EVENT.unpack_from(events, at)
            if mask & _OVERFLOW:
                yield None, True
            elif pid != self._pid:
                start = at + _EVENT.size + _HANDLE.size
                handle = events[start : start + _HANDLE.unpack_from(events, at + _EVENT.size)[0]]
                yield UseMark(group, handle), bool(mask & _WRITES)
            at += length


def _checked(result: int) -> int:
    if result < 0:
        raise OSError(ctypes.get_errno(), f"fanotify: {os.strerror(ctypes.get_errno())}")
    return result
