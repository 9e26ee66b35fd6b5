"""Reports which processes open certain files at home.

Uses fanotify(7), which unlike inotify names the process.  The opener is never blocked: the event follows the open.
"""

from __future__ import annotations

import asyncio
import ctypes
import os
import struct
from collections.abc import Callable
from typing import Final

from migrated.linux.libc import libc
from migrated.probe.file_users import FileKey

_CLOEXEC, _NONBLOCK, _UNLIMITED_QUEUE = 0x1, 0x2, 0x10
_ADD, _REMOVE = 0x1, 0x2
_ACCESS, _OPEN = 0x1, 0x20
_AT_FDCWD: Final = -100
_EVENT: Final = struct.Struct("=IBBHQii")  # struct fanotify_event_metadata
_EVENTS_AT_ONCE: Final = 64


class OpenWatch:
    """Watches files, and calls `on_open` with the file and the opener's PID for each open.  Needs a running loop.

    The PID is 0 for a process outside the shim's PID namespace.
    """

    def __init__(self, on_open: Callable[[FileKey, int], None]) -> None:
        self._on_open = on_open
        self._fd = -1

    def add(self, path: str) -> None:
        """Watch the file until it is deleted.  Raises OSError."""
        if self._fd < 0:
            flags = os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC
            self._fd = _checked(libc.fanotify_init(_CLOEXEC | _NONBLOCK | _UNLIMITED_QUEUE, flags))
            asyncio.get_running_loop().add_reader(self._fd, self.read)
        _checked(libc.fanotify_mark(self._fd, _ADD, _OPEN, _AT_FDCWD, os.fsencode(path)))

    def has(self, path: str) -> bool:
        """Whether the file is watched.

        Inode numbers are reused, so this asks the kernel: removing an event that was never added fails only if the file
        has no mark.
        """
        return self._fd >= 0 and not libc.fanotify_mark(self._fd, _REMOVE, _ACCESS, _AT_FDCWD, os.fsencode(path))

    def read(self) -> None:
        """Report all opens so far."""
        while self._fd >= 0:
            try:
                events = os.read(self._fd, _EVENT.size * _EVENTS_AT_ONCE)
            except BlockingIOError:
                return
            for *_, fd, pid in _EVENT.iter_unpack(events):
                try:
                    status = os.fstat(fd)
                finally:
                    os.close(fd)
                self._on_open((status.st_dev, status.st_ino), pid)

    def close(self) -> None:
        """Remove all watches.  Idempotent."""
        if self._fd >= 0:
            asyncio.get_running_loop().remove_reader(self._fd)
            os.close(self._fd)
            self._fd = -1


def _checked(result: int) -> int:
    if result < 0:
        raise OSError(ctypes.get_errno(), f"fanotify: {os.strerror(ctypes.get_errno())}")
    return result
