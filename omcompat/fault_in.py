"""Makes pages of another process present, so that /proc/PID/mem can reach them.

Deprecated with `lazy_fill`.  /proc/PID/mem fails with EIO on a page that a userfaultfd has yet to
supply, while process_vm_readv(2) waits for it.
"""

from __future__ import annotations

import ctypes
import mmap
import struct

from migrated.linux.libc import libc

_IOVEC = struct.Struct("QQ")


def fault_in(pid: int, address: int, length: int) -> None:
    """Read a byte of each page in the range, up to the first that is not mapped."""
    if not length:
        return
    byte = ctypes.c_char()
    local = _IOVEC.pack(ctypes.addressof(byte), 1)
    for page in range(address & -mmap.PAGESIZE, min(address + length, 1 << 63), mmap.PAGESIZE):
        if libc.process_vm_readv(pid, local, 1, _IOVEC.pack(page, 1), 1, 0) < 0:
            return
