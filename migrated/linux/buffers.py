"""Large buffers that take no memory until they are written to, unlike a bytearray, which is zeroed at once."""

import contextlib
import mmap


def buffer(size_bytes: int, *, huge_pages: bool = False) -> memoryview:
    """A zeroed, private anonymous mapping.  Set `huge_pages` for a buffer that will be filled at once."""
    area = mmap.mmap(-1, size_bytes, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
    if huge_pages:
        with contextlib.suppress(OSError):  # the kernel has no transparent huge pages
            area.madvise(mmap.MADV_HUGEPAGE)
    return memoryview(area)
