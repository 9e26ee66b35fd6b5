"""Finds the private anonymous pages of a process, whether resident or swapped out.  Read-only."""

import ctypes
import fcntl
import os
import re
import struct
from collections.abc import Iterator, Sequence

from migrated.core.page_runs import Run
from migrated.core.x86 import PAGE_BYTES
from migrated.linux import kernel_features
from migrated.linux.kernel_features import PAGEMAP_SCAN, Feature
from migrated.probe.reserved_memory import RANGE_MIN_BYTES, reserved_ranges

_AT_ONCE_PAGES = 1 << 20
# Top byte of a pagemap entry: 0x80 present, 0x40 swapped, 0x20 page of a file, 0x04 guard region, which counts as
# swapped.  Documentation/admin-guide/mm/pagemap.rst
_IS_OWN = bytes(1 if byte & 0xC0 and not byte & 0x24 else 0 for byte in range(256))
_SCAN_ARG = struct.Struct("12Q")
"""struct pm_scan_arg, see PAGEMAP_SCAN(2const)."""
_PRESENT_OR_SWAPPED = 1 << 3 | 1 << 4
_RUN = re.compile(rb"\x01+")


def own_pages(pid: int, areas: Sequence[Run]) -> Iterator[Run]:
    """The runs of private pages in `areas`, in their order.  No run spans two areas.  Raises OSError."""
    is_slow = any(length >= RANGE_MIN_BYTES for _, length in areas) and not kernel_features.has(Feature.PAGEMAP_SCAN)
    reserved = reserved_ranges(pid) if is_slow else {}
    with open(f"/proc/{pid}/pagemap", "rb", buffering=0) as pagemap:
        for start, length in areas:
            yield from _runs(pagemap.fileno(), reserved.get(start, start) // PAGE_BYTES, (start + length) // PAGE_BYTES)


def _runs(pagemap: int, begin: int, last: int) -> Iterator[Run]:
    while (begin := _next_used(pagemap, begin, last)) < last:
        count = min(_AT_ONCE_PAGES, last - begin)
        own = os.pread(pagemap, count * 8, begin * 8)[7::8].translate(_IS_OWN)
        for run in _RUN.finditer(own):
            yield (begin + run.start()) * PAGE_BYTES, len(run[0]) * PAGE_BYTES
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
