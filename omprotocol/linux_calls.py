"""The system calls and constants that Python has only if it was built against a new C library.

Portable builds, such as conda-forge's, are made for glibc 2.17 and lack them in `os`, `signal` and `fcntl`, whatever C
library they run with.  Like the functions there, these raise OSError, or OverflowError for a number that is too large.
"""

import ctypes
import errno
import os
from array import array
from collections.abc import Buffer, Callable
from ctypes import byref, c_int64, c_long, c_size_t
from typing import Final

P_PIDFD: Final = 3
MFD_CLOEXEC: Final = 1
MFD_ALLOW_SEALING: Final = 2
F_ADD_SEALS: Final = 1033
F_GET_SEALS: Final = 1034
F_SEAL_SEAL: Final = 1
F_SEAL_SHRINK: Final = 2
F_SEAL_GROW: Final = 4
RWF_DSYNC: Final = 2
RWF_SYNC: Final = 4
RWF_NOWAIT: Final = 8
RWF_APPEND: Final = 16
_SYS_PIDFD_SEND_SIGNAL, _SYS_PIDFD_OPEN = 424, 434  # glibc wraps these only since 2.36

_libc: Final = ctypes.CDLL(None, use_errno=True)
_libc.copy_file_range.restype = _libc.preadv2.restype = _libc.pwritev2.restype = ctypes.c_ssize_t


def _call(function: Callable[..., int], *arguments: object) -> int:
    while (result := function(*arguments)) < 0:
        if (number := ctypes.get_errno()) != errno.EINTR:
            raise OSError(number, os.strerror(number))
    return result


def _checked(code: str, *numbers: int) -> array[int]:
    """ctypes would drop the high bits of a number, and so name another process or offset."""
    return array(code, numbers)


def pidfd_open(pid: int, flags: int = 0) -> int:
    """pidfd_open(2)."""
    return _call(_libc.syscall, *map(c_long, _checked("i", _SYS_PIDFD_OPEN, pid, flags)))


def pidfd_send_signal(pidfd: int, signo: int) -> None:
    """pidfd_send_signal(2), without a siginfo."""
    _call(_libc.syscall, *map(c_long, _checked("i", _SYS_PIDFD_SEND_SIGNAL, pidfd, signo, 0, 0)))


def memfd_create(name: str, flags: int = MFD_CLOEXEC) -> int:
    """memfd_create(2)."""
    return _call(_libc.memfd_create, os.fsencode(name), flags)


def copy_file_range(source: int, target: int, count: int, source_offset: int, target_offset: int) -> int:
    """copy_file_range(2), which leaves the offsets of both files as they are."""
    here, there = map(c_int64, _checked("q", source_offset, target_offset))
    return _call(_libc.copy_file_range, source, byref(here), target, byref(there), c_size_t(count), 0)


def pread(fd: int, size: int, offset: int, flags: int) -> bytes:
    """preadv2(2) with RWF_* flags.  The offset -1 stands for that of the file."""
    buffer = ctypes.create_string_buffer(size)
    return ctypes.string_at(buffer, _transfer(_libc.preadv2, fd, ctypes.addressof(buffer), size, offset, flags))


def pwrite(fd: int, data: Buffer, offset: int, flags: int) -> int:
    """pwritev2(2) with RWF_* flags.  The offset -1 stands for that of the file."""
    if not flags:  # without a copy
        return os.write(fd, data) if offset == -1 else os.pwrite(fd, data, offset)
    copy = bytearray(data)  # ctypes does not give the address of a read-only buffer
    buffer = (ctypes.c_char * 0).from_buffer(copy)
    return _transfer(_libc.pwritev2, fd, ctypes.addressof(buffer), len(copy), offset, flags)


def _transfer(function: Callable[..., int], fd: int, address: int, size: int, offset: int, flags: int) -> int:
    vector = _checked("Q", address, size).tobytes()
    return _call(function, fd, vector, 1, c_int64(*_checked("q", offset)), flags)
