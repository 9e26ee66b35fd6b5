"""Samples where a thread enters the kernel, with perf_event_open(2).  The thread is neither stopped nor changed."""

import ctypes
import mmap
import os
import struct
from typing import Final, NamedTuple

_PERF_EVENT_OPEN: Final = 298
_SOFTWARE, _TASK_CLOCK, _SAMPLE_REGS_USER, _EXCLUDE_USER, _CLOEXEC = 1, 1, 1 << 12, 1 << 4, 8
_REGISTERS: Final = 1 << 1 | 1 << 2 | 1 << 6 | 1 << 8 | 0xFF << 16  # rbx, rcx, rbp, rip, r8 to r15
_PERIOD_NS: Final = 2_000_000
_ATTRIBUTES: Final = struct.Struct("=IIQQQQQ32xQ8x")  # struct perf_event_attr, up to PERF_ATTR_SIZE_VER3
_HEAD_AT, _TAIL_AT = 1024, 1032  # in struct perf_event_mmap_page
_POSITION, _HEADER, _SAMPLE = struct.Struct("=Q"), struct.Struct("=IHH"), struct.Struct("=16x12Q")
_RECORD_SAMPLE: Final = 9
_RING_BYTES: Final = 4 * mmap.PAGESIZE
_libc = ctypes.CDLL(None, use_errno=True)


class KernelEntry(NamedTuple):
    """One sample.  `site`: the address that follows a `syscall` instruction, or 0 for a page fault or an interrupt.

    `registers`: those that may still hold the call's number, by their number in machine code.
    """

    site: int
    registers: dict[int, int]


class CallSites:
    """Takes a sample for every 2 ms that the thread `tid` spends in the kernel.  Raises OSError."""

    def __init__(self, tid: int) -> None:
        attributes = _ATTRIBUTES.pack(
            _SOFTWARE, _ATTRIBUTES.size, _TASK_CLOCK, _PERIOD_NS, _SAMPLE_REGS_USER, 0, _EXCLUDE_USER, _REGISTERS
        )
        fd = _libc.syscall(_PERF_EVENT_OPEN, ctypes.create_string_buffer(attributes), tid, -1, -1, _CLOEXEC)
        if fd < 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
        try:
            self._ring = mmap.mmap(fd, mmap.PAGESIZE + _RING_BYTES)
        finally:
            os.close(fd)

    def take(self) -> list[KernelEntry]:
        """The samples since the last call, at most 146."""
        (head,), (tail,) = (_POSITION.unpack_from(self._ring, at) for at in (_HEAD_AT, _TAIL_AT))
        data, found = self._ring[mmap.PAGESIZE :] * 2, []  # twice, for the record that wraps around
        while tail < head:
            kind, _, size = _HEADER.unpack_from(data, tail % _RING_BYTES)
            if (kind, size) == (_RECORD_SAMPLE, _SAMPLE.size):
                bx, cx, bp, ip, *numbered = _SAMPLE.unpack_from(data, tail % _RING_BYTES)
                site = ip if cx == ip else 0  # `syscall` saves the return address in rcx
                found.append(KernelEntry(site, {3: bx, 5: bp, **dict(enumerate(numbered, 8))}))
            tail += size
        _POSITION.pack_into(self._ring, _TAIL_AT, tail)
        return found

    def close(self) -> None:
        """Stop sampling."""
        self._ring.close()
