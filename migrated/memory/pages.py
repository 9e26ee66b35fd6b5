"""Reads sets of pages from /proc/PID/pagemap.  Every function raises OSError.

Source: Documentation/admin-guide/mm/pagemap.rst, PAGEMAP_SCAN(2const).
"""

import ctypes
import fcntl
import functools
import mmap
import os
import re
import struct
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from migrated.core.page_runs import Run, union, without
from migrated.core.x86 import PAGE_BYTES
from migrated.linux import kernel_features
from migrated.linux.kernel_features import PAGE_IS_GUARD, PAGEMAP_SCAN, Feature
from migrated.probe.maps import Mapping
from migrated.probe.pagemap import own_pages

IS_TRACKED, IS_WRITTEN, _IS_PRESENT, _IS_SWAPPED, _IS_ZERO = 1, 2, 8, 16, 32
"""The categories of PAGEMAP_SCAN."""
_SCAN: Final = struct.Struct("12Q")
_WALK_END, _REGIONS = 4, 4096
_AT_ONCE_BYTES: Final = 1 << 30
_RUN: Final = re.compile(rb"\x01+")
# In the top byte of an entry: 0x80 present, 0x40 swapped, 0x01 mapped only once.  In the next: 0x80 soft-dirty.
_IS_EXCLUSIVE: Final = bytes(byte & 0x81 == 0x81 for byte in range(256))
_IS_SOFT_CLEAN: Final = bytes(not byte & 0x80 for byte in range(256))
_LOCATION: Final = 0xC0 << 56 | (1 << 55) - 1
"""The bits of an entry that say where the page is, in memory or in swap."""


def is_plain(mapping: Mapping) -> bool:
    """Whether a mapping is private and anonymous, and not the stack, of which a deputy keeps a part."""
    is_named = mapping.name not in ("", "[heap]") and not mapping.name.startswith("[anon:")
    return not (mapping.is_file or mapping.is_shared or is_named)


def extents(mappings: Iterable[Mapping]) -> list[Run]:
    """The address range of each mapping."""
    return [(one.start, one.end - one.start) for one in mappings]


def own_runs(pid: int, areas: Sequence[Run], but: Sequence[Run] = ()) -> list[Run]:
    """The private anonymous pages in `areas`, except those in `but`."""
    return without(list(own_pages(pid, areas)), but)


def used_runs(pid: int, areas: Sequence[Run]) -> list[Run]:
    """Like `own_runs` for anonymous mappings, but where the kernel can tell, without pages that were only ever read."""
    return scan(pid, areas, 0) if kernel_features.has(Feature.PAGEMAP_SCAN) else own_runs(pid, areas)


def scan(pid: int, areas: Sequence[Run], required: int, *, excluded: int = 0, protect: bool = False) -> list[Run]:
    """The pages in use in `areas` that have all the categories `required` and none of `excluded`.

    With `protect`, they are write-protected in the same step.  Needs Feature.PAGEMAP_SCAN.
    """
    excluded |= _IS_ZERO | (PAGE_IS_GUARD if kernel_features.has(Feature.GUARD_REGION_SCAN) else 0)
    query = excluded, required | excluded, _IS_PRESENT | _IS_SWAPPED, IS_TRACKED
    regions = (ctypes.c_uint64 * (3 * _REGIONS))()
    found: list[Run] = []
    with open(f"/proc/{pid}/pagemap", "rb", buffering=0) as pagemap:
        for start, length in areas:
            end = start + length
            while start < end:
                where = start, end, 0, ctypes.addressof(regions), _REGIONS, 0
                request = bytearray(_SCAN.pack(_SCAN.size, protect, *where, *query))
                words = regions[: 3 * fcntl.ioctl(pagemap, PAGEMAP_SCAN, request)]
                found += ((low, high - low) for low, high in zip(words[::3], words[1::3], strict=True))
                if (reached := _SCAN.unpack(request)[_WALK_END]) <= start:
                    raise ProcessLookupError(f"process {pid} has ended")
                start = reached
    return union(found)


def soft_clean_runs(pid: int, areas: Sequence[Run]) -> list[Run]:
    """The pages in `areas` that are in memory and not soft-dirty.

    Only those that are mapped once count.  That excludes the zero page, which is not soft-dirty where it has replaced a
    discarded page.
    """
    found: list[Run] = []
    for start, entries in _entries(pid, own_runs(pid, areas)):
        exclusive, clean = entries[7::8].translate(_IS_EXCLUSIVE), entries[6::8].translate(_IS_SOFT_CLEAN)
        found += _marked(start, (int.from_bytes(exclusive) & int.from_bytes(clean)).to_bytes(len(clean)))
    return union(found)


def common_runs(pid: int, other: int, runs: Sequence[Run]) -> list[Run]:
    """The pages among `runs` that two processes still share, at the same address, since a fork."""
    ignored = {0, 1 << 63, _zero_page()}  # the second: present, for a reader that may not see where
    found: list[Run] = []
    for (start, ours), (_, theirs) in zip(_entries(pid, runs), _entries(other, runs), strict=True):
        pairs = zip(memoryview(ours).cast("Q"), memoryview(theirs).cast("Q"), strict=True)
        found += _marked(start, bytes(not (a ^ b) & _LOCATION and a & _LOCATION not in ignored for a, b in pairs))
    return union(found)


def _entries(pid: int, runs: Iterable[Run]) -> Iterator[tuple[int, bytes]]:
    """The entries for `runs` in pieces, each with the address of its first page."""
    with open(f"/proc/{pid}/pagemap", "rb", buffering=0) as pagemap:
        for start, length in runs:
            for at in range(start, start + length, _AT_ONCE_BYTES):
                size = min(_AT_ONCE_BYTES, start + length - at) // PAGE_BYTES * 8
                yield at, os.pread(pagemap.fileno(), size, at // PAGE_BYTES * 8).ljust(size, b"\0")


def _marked(start: int, marks: bytes) -> Iterator[Run]:
    return ((start + run.start() * PAGE_BYTES, len(run[0]) * PAGE_BYTES) for run in _RUN.finditer(marks))


@functools.cache
def _zero_page() -> int:
    """The location of the kernel's page of zeros, which every process shares."""
    with mmap.mmap(-1, PAGE_BYTES, mmap.MAP_PRIVATE) as page:
        page.read_byte()
        address = ctypes.addressof(ctypes.c_char.from_buffer(page))
        ((_, entry),) = _entries(os.getpid(), [(address, PAGE_BYTES)])
    return int.from_bytes(entry, "little") & _LOCATION
