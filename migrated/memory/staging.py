"""The staging area: where a guest shim keeps the pages from the rounds until the copy exists.

It mirrors each process's address space in blocks of the shim's own memory, so a page that is sent again replaces the
older one.  The shim's children do not inherit it.
"""

import ctypes
import mmap
import threading
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from migrated.core.page_runs import Extent, Run, without
from migrated.linux.libc import libc
from migrated.memory.stream import StreamBroken

_BLOCK_BYTES: Final = 64 << 20
_MAP_NORESERVE, _SYS_MADVISE = 0x4000, 28


class Staging:
    """A Sink for the rounds."""

    def __init__(self) -> None:
        self._blocks: dict[tuple[int, int], tuple[mmap.mmap, int]] = {}
        """By PID and first address: the block, and its address in this process."""
        self._lock = threading.Lock()

    def is_ready(self, pid: int) -> bool:
        """Always true."""
        return True

    def write(self, pid: int, runs: Sequence[Run], data: memoryview) -> None:
        """Store the contents of `runs`."""
        at = ctypes.addressof(ctypes.c_char.from_buffer(data))
        for block, start, length in _by_block(runs):
            ctypes.memmove(self._block(pid, block) + start - block, at, length)  # unlike a slice, releases the GIL
            at += length

    def extents(self, pid: int, runs: Iterable[Run]) -> Iterator[Extent]:
        """Where the contents of `runs` are.  Raises StreamBroken if they cannot have been received."""
        for block, start, length in _by_block(runs):
            if (pid, block) not in self._blocks:
                raise StreamBroken("a part of its memory did not arrive")
            yield Extent(start, length, self._blocks[pid, block][1] + start - block)

    def keep_only(self, pid_runs: dict[int, list[Run]]) -> None:
        """Free all pages except these, by PID."""
        for (pid, block), (_, address) in self._blocks.items():
            for start, length in without([(block, _BLOCK_BYTES)], pid_runs.get(pid, [])):
                release(Extent(start, length, address + start - block))

    def close(self) -> None:
        """Free everything.  No extent may be used afterwards."""
        blocks, self._blocks = self._blocks, {}
        for block, _ in blocks.values():
            block.close()

    def _block(self, pid: int, start: int) -> int:
        with self._lock:
            if (pid, start) not in self._blocks:
                block = mmap.mmap(-1, _BLOCK_BYTES, mmap.MAP_PRIVATE | _MAP_NORESERVE)
                block.madvise(mmap.MADV_DONTFORK)
                self._blocks[pid, start] = block, ctypes.addressof(ctypes.c_char.from_buffer(block))
            return self._blocks[pid, start][1]


def contents(extent: Extent) -> memoryview:
    """The staged bytes of an extent, without a copy."""
    return memoryview((ctypes.c_char * extent.length).from_address(extent.source)).cast("B")


def release(extent: Extent) -> None:
    """Free the staged pages of an extent."""
    libc.syscall(_SYS_MADVISE, ctypes.c_ulong(extent.source), ctypes.c_ulong(extent.length), mmap.MADV_DONTNEED)


def _by_block(runs: Iterable[Run]) -> Iterator[tuple[int, int, int]]:
    """Cut runs at the bounds of blocks.  Yields the first address of the block, and the address and length."""
    for start, length in runs:
        end = start + length
        while start < end:
            block = start & -_BLOCK_BYTES
            length = min(end, block + _BLOCK_BYTES) - start
            yield block, start, length
            start += length
