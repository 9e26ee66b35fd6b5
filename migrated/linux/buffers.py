"""Large buffers that take no memory until they are written to; a bytearray is filled with zeros first."""

from __future__ import annotations

import contextlib
import mmap


def buffer(size_bytes: int, *, huge_pages: bool = False) -> memoryview:
    """So many zero bytes, private to this process and what it forks.  `huge_pages`: for one that is filled at once."""
    area = mmap.mmap(-1, size_bytes, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
    if huge_pages:
        with contextlib.suppress(OSError):  # a kernel that has none
            area.madvise(mmap.MADV_HUGEPAGE)
    return memoryview(area)
