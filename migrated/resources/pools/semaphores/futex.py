"""The futex system calls that semaphores need.  Addresses are in this process.  Source: futex(2), futex_waitv(2)."""

import ctypes
import errno
import struct
from typing import Final

from migrated.ptrace.tracee import raw_syscall

EVERYBODY: Final = 0x7FFF_FFFF
_FUTEX, _FUTEX_WAITV = 202, 449
_WAKE, _WAKE_OP, _SIZE_U32 = 1, 5, 2
_ADD_WITHOUT_WAKING: Final = 1 << 28 | 0xFFF
"""FUTEX_OP_ADD, with the condition that the old value was -1, which neither half of a semaphore ever is."""
_WAITER: Final = struct.Struct("=QQI4x")


def wake(address: int, count: int) -> None:
    """Wake up to `count` threads that wait at `address`.  Raises OSError."""
    raw_syscall(_FUTEX, address, _WAKE, count)


def add(address: int, amount: int) -> None:
    """Add a small amount to the 32-bit word at `address`, atomically.  Raises OSError."""
    unused = ctypes.c_uint32()
    raw_syscall(_FUTEX, ctypes.addressof(unused), _WAKE_OP, 0, 0, address, _ADD_WITHOUT_WAKING | (amount & 0xFFF) << 12)


def wait_while_zero(*addresses: int) -> None:
    """Block until one of these words is woken, unless one is not zero.  May return early.  Raises OSError."""
    waiters = ctypes.create_string_buffer(b"".join(_WAITER.pack(0, address, _SIZE_U32) for address in addresses))
    try:
        raw_syscall(_FUTEX_WAITV, ctypes.addressof(waiters), len(addresses), 0, 0, 0)
    except OSError as error:
        if error.errno not in (errno.EAGAIN, errno.EINTR):
            raise
