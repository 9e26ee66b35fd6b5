"""Finds the private anonymous pages of a mapping, whether resident or swapped out.  Read-only."""

from __future__ import annotations

import ctypes
import fcntl
import os
import re
import struct
from collections.abc import Iterator

from migrated.core.x86 import PAGE_BYTES
from migrated.linux import kernel_features
from migrated.linux.kernel_features import PAGEMAP_SCAN, Feature
from migrated.probe.maps import Mapping

_AT_ONCE_PAGES = 1 << 20
# Top byte of a pagemap entry: 0x80 present, 0x40 swapped, 0x20 page of a file, 0x04 guard region, which counts as
# swapped.  Documentation/admin-guide/mm/pagemap.rst
_IS_OWN = bytes(1 if byte & 0xC0 and not byte & 0x24 else 0 for byte in range(256))
_SCAN_ARG = struct.Struct("12Q")
"""struct pm_scan_arg, see PAGEMAP_SCAN(2const)."""
_PRESENT_OR_SWAPPED = 1 << 3 | 1 << 4
_RUN = re.compile(rb"\x01+")


def own_pages(pagemap: int, mapping: Mapping) -> Iterator[tuple[int, int]]:
    """Start and end of each run of private pages, ascending.  `pagemap`: open /proc/PID/pagemap.  Raises OSError."""
    begin, last = mapping.start // PAGE_BYTES, mapping.end // PAGE_BYTES
    while (begin := _next_used(pagemap, begin, last)) < last:
        count = min(_AT_ONCE_PAGES, last - begin)
        own = os.pread(pagemap, count * 8, begin * 8)[7::8].translate(_IS_OWN)
        for run in _RUN.finditer(own):
            yield (begin + run.start()) * PAGE_BYTES, (begin + run.end()) * PAGE_BYTES
        begin += count


def _next_used(pagemap: int, first: int, last: int) -> int:
    """The first resident or swapped page from `first` on, or `last` if there is none before it.

    Returns `first` if the range is short or the kernel has no PAGEMAP_SCAN.  Skipping unused pages saves reading 2 MB
    for each reserved GiB.
    """
    if last - first <= _AT_ONCE_PAGES or not kernel_features.has(Feature.PAGEMAP_SCAN):
        return first
    region = (ctypes.c_uint64 * 3)()
    where = first * PAGE_BYTES, last * PAGE_BYTES, 0, ctypes.addressof(region), 1
    scan_arg = bytearray(_SCAN_ARG.pack(_SCAN_ARG.size, 0, *where, 1, 0, 0, _PRESENT_OR_SWAPPED, 0))
    return int(region[0]) // PAGE_BYTES if fcntl.ioctl(pagemap, PAGEMAP_SCAN, scan_arg) else last
