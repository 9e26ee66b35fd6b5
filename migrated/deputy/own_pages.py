"""Which pages of a mapping a process has for itself, in memory or swapped out.  Only reads."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator

from migrated.deputy.mappings import Mapping
from migrated.deputy.x86 import PAGE_BYTES

_AT_ONCE_PAGES = 1 << 20
# Top byte of a pagemap entry: 0x80 present, 0x40 swapped, 0x20 page of a file, 0x04 guard region, which counts as
# swapped.  Documentation/admin-guide/mm/pagemap.rst
_IS_OWN = bytes(1 if byte & 0xC0 and not byte & 0x24 else 0 for byte in range(256))
_RUN = re.compile(rb"\x01+")


def own_pages(pagemap: int, mapping: Mapping) -> Iterator[tuple[int, int]]:
    """Start and end of each run of them, in ascending order; `pagemap`: /proc/PID/pagemap.  Raises OSError."""
    first, last = mapping.start // PAGE_BYTES, mapping.end // PAGE_BYTES
    for begin in range(first, last, _AT_ONCE_PAGES):
        count = min(_AT_ONCE_PAGES, last - begin)
        own = os.pread(pagemap, count * 8, begin * 8)[7::8].translate(_IS_OWN)
        for run in _RUN.finditer(own):
            yield (begin + run.start()) * PAGE_BYTES, (begin + run.end()) * PAGE_BYTES
