"""A userfaultfd of another process: registration, events, and the ioctls that supply pages.

Sources: userfaultfd(2), ioctl_userfaultfd(2), Documentation/admin-guide/mm/userfaultfd.rst.
"""

from __future__ import annotations

import array
import ctypes
import enum
import errno
import os
import struct
from typing import Final, NamedTuple

from migrated.linux.libc import libc
from migrated.linux.procfs import fdinfo_field

USER_MODE_ONLY: Final = 1
"""A flag of userfaultfd(2) with which it needs no privilege."""
EVENTS: Final = 1 << 1 | 1 << 2 | 1 << 3 | 1 << 6
"""The features that report fork, mremap, madvise and munmap."""
WRITE_PROTECT_ASYNC: Final = 1 << 15 | 1 << 13
"""The feature by which the kernel resolves a write fault itself, and the one that it depends on."""
MISSING, WRITE_PROTECT = 1, 2
_API, _REGISTER, _WAKE, _COPY, _ZEROPAGE = 0xC018_AA3F, 0xC020_AA00, 0x8010_AA02, 0xC028_AA03, 0xC020_AA04
_UNREGISTER: Final = 0x8010_AA01
_API_VERSION, _SYS_IOCTL = 0xAA, 16
_MESSAGE: Final = struct.Struct("=B7x3Q")


class Kind(enum.IntEnum):
    """The kinds of event, with the meaning of their three words."""

    FAULT = 0x12  # flags, address
    FORK = 0x13  # the child's userfaultfd
    REMAP = 0x14  # from, to, length
    REMOVE = 0x15  # start, end
    UNMAP = 0x16  # start, end


class Event(NamedTuple):
    """One message.  Except after a fault, reading it lets the thread that caused it continue."""

    kind: Kind
    words: tuple[int, int, int]


class Userfaultfd:
    """Owns the non-blocking descriptor `fd`.  Methods raise OSError; ESRCH means that the address space is gone."""

    def __init__(self, fd: int) -> None:
        self._fd = fd

    def fileno(self) -> int:
        """The descriptor, which is readable when there is an event."""
        return self._fd

    def close(self) -> None:
        """Close it.  The last close ends all registrations, and missing pages then read as zeros."""
        os.close(self._fd)

    def enable(self, features: int) -> None:
        """Choose the features.  This must be the first call."""
        self._ioctl(_API, array.array("q", (_API_VERSION, features, 0)))

    def register(self, start: int, length: int, mode: int) -> None:
        """Register a range for MISSING or WRITE_PROTECT faults."""
        self._ioctl(_REGISTER, array.array("q", (start, length, mode, 0)))

    def unregister(self, start: int, length: int) -> None:
        """End the registration of a range."""
        self._ioctl(_UNREGISTER, array.array("q", (start, length)))

    def has(self, features: int) -> bool:
        """Whether all these features were enabled."""
        return int(fdinfo_field("self", self._fd, "API").split(":")[1], 16) & features == features

    def next_event(self) -> Event | None:
        """Read one event, if there is one."""
        try:
            kind, *words = _MESSAGE.unpack(os.read(self._fd, _MESSAGE.size))
        except BlockingIOError:
            return None
        return Event(Kind(kind), (words[0], words[1], words[2]))

    def copy(self, start: int, length: int, source: int) -> int:
        """Fill missing pages from this process's address `source`, and return how many bytes were filled.

        EAGAIN: the mappings are changing.  ENOENT: the range is not within one registered mapping.
        """
        request = array.array("q", (start, source, length, 0, 0))
        try:
            self._ioctl(_COPY, request)
        except BlockingIOError:
            if request[-1] <= 0:
                raise
        return request[-1]

    def zero(self, start: int, length: int) -> None:
        """Fill missing pages with zeros.  Raises like `copy`."""
        self._ioctl(_ZEROPAGE, array.array("q", (start, length, 0, 0)))

    def wake(self, start: int, length: int) -> None:
        """Make the threads that wait for this range repeat their access."""
        self._ioctl(_WAKE, array.array("q", (start, length)))

    def is_changing(self) -> bool:
        """Whether a fork, mremap, madvise or munmap is in progress, whose event may not have been read yet."""
        try:
            self.zero(0, 0)  # the kernel checks for that before it rejects the empty range
        except OSError as error:
            if error.errno not in (errno.EAGAIN, errno.EINVAL):
                raise
            return error.errno == errno.EAGAIN
        return False

    def _ioctl(self, request: int, words: array.array[int]) -> None:
        # Not fcntl.ioctl, which discards what the kernel has written if the call fails.
        if libc.syscall(_SYS_IOCTL, self._fd, ctypes.c_ulong(request), ctypes.c_void_p(words.buffer_info()[0])) < 0:
            code = ctypes.get_errno()
            raise OSError(code, f"userfaultfd: {os.strerror(code)}")
