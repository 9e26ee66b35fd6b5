"""Reads from a thread's memory which descriptors its sendmsg(2) or sendmmsg(2) is about to pass.

Source of the layouts: struct msghdr, mmsghdr and cmsghdr of x86-64.
"""

import ctypes
import socket
import struct
from collections.abc import Iterator
from typing import Final

from migrated.linux.libc import libc

_HEADER: Final = struct.Struct("=32xQQ8x")
"""msg_control and msg_controllen."""
_ENTRY_BYTES: Final = _HEADER.size + 8
_CONTROL: Final = struct.Struct("=Qii")
_IOVEC: Final = struct.Struct("=QQ")
_MESSAGES_MAX: Final = 1024
"""UIO_MAXIOV."""
_CONTROL_BYTES_MAX: Final = 1 << 20
"""More than the kernel accepts with any usual net.core.optmem_max."""


def sent_descriptors(tid: int, address: int, messages: int | None) -> list[int]:
    """Read the msghdr at `address`, or an array of that many mmsghdr.  What cannot be read passes nothing."""
    return [
        fd
        for control, control_bytes in _headers(tid, address, messages)
        if control_bytes
        for fd in _rights(read_memory(tid, control, min(control_bytes, _CONTROL_BYTES_MAX)))
    ]


def _headers(tid: int, address: int, messages: int | None) -> Iterator[tuple[int, ...]]:
    size = _HEADER.size if messages is None else min(messages, _MESSAGES_MAX) * _ENTRY_BYTES
    headers = read_memory(tid, address, size)
    for at in range(0, len(headers) - _HEADER.size + 1, _ENTRY_BYTES):
        yield _HEADER.unpack_from(headers, at)


def _rights(control: bytes) -> Iterator[int]:
    at = 0
    while at + _CONTROL.size <= len(control):
        length, level, kind = _CONTROL.unpack_from(control, at)
        if not _CONTROL.size <= length <= len(control) - at:
            return
        if (level, kind) == (socket.SOL_SOCKET, socket.SCM_RIGHTS):
            yield from struct.unpack_from(f"={(length - _CONTROL.size) // 4}i", control, at + _CONTROL.size)
        at += (length + 7) & ~7


def read_memory(tid: int, address: int, size: int) -> bytes:
    """As much as is readable.  Unlike /proc/PID/mem, this waits for a page that is supplied on demand."""
    buffer = ctypes.create_string_buffer(size)
    local, remote = _IOVEC.pack(ctypes.addressof(buffer), size), _IOVEC.pack(address, size)
    count = libc.process_vm_readv(tid, local, 1, remote, 1, 0)
    return buffer.raw[: max(0, count)]
