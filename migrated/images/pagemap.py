"""Which memory a dump has left in the process instead of writing it, and what can be taken out of the images.

A dump with `leave_memory` lists private anonymous memory as still to come.  Here these entries leave the images, so
that a restore makes the mappings and leaves them empty, and their addresses are returned to whoever carries the memory.
So do pages that a program has changed in a private mapping of a file, which CRIU can only write.
Field numbers and flags are those of criu 4.2.1, images/pagemap.proto.
"""

from __future__ import annotations

import os
import struct
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from pathlib import Path

from migrated.images.codec import HEADER_BYTES, numbers_of, read_entries, set_varints

PAGE_BYTES = 4096
Run = tuple[int, int]
"""Address and length in bytes."""
_PAGES_ID = 1
_ADDRESS, _PAGES_OLD, _FLAGS, _PAGES = 1, 2, 4, 5
_LAZY, _PRESENT = 2, 4


def take_memory_left(images_dir: str, pid: int, also: Sequence[Run] = ()) -> list[Run]:
    """Remove what is still to come from the page map of process `pid`; return it as runs in ascending order.

    `also`: ranges, in ascending order, whose pages are taken out of the images as well.  Raises ValueError for an image
    that is cut short, OSError.
    """
    path = Path(images_dir, f"pagemap-{pid}.img")
    head, *entries = read_entries(str(path))
    pages = Path(images_dir, f"pages-{numbers_of(head)[_PAGES_ID]}.img")
    kept, offset = [head], 0
    kept_pages: list[Run] = []
    runs: list[Run] = []
    for entry in entries:
        numbers = numbers_of(entry)
        start, length = numbers[_ADDRESS], numbers.get(_PAGES, numbers.get(_PAGES_OLD, 0)) * PAGE_BYTES
        if numbers.get(_FLAGS, _PRESENT) & (_LAZY | _PRESENT) == _LAZY:
            _add(runs, start, length)
            continue
        if not numbers.get(_FLAGS, _PRESENT) & _PRESENT:
            kept.append(entry)
            continue
        for part, part_length, is_taken in _parts(start, length, also):
            if is_taken:
                _add(runs, part, part_length)
            else:
                count = part_length // PAGE_BYTES
                kept.append(set_varints(entry, {_ADDRESS: part, _PAGES_OLD: count, _PAGES: count}))
                kept_pages.append((offset + part - start, part_length))
        offset += length
    header = path.read_bytes()[:HEADER_BYTES]
    path.write_bytes(header + b"".join(struct.pack("<I", len(entry)) + entry for entry in kept))
    with pages.open("rb", buffering=0) as written:
        content = b"".join(os.pread(written.fileno(), length, at) for at, length in kept_pages)
    pages.write_bytes(content)
    return runs


def _add(runs: list[Run], start: int, length: int) -> None:
    if runs and sum(runs[-1]) == start:
        start, length = runs[-1][0], runs.pop()[1] + length
    runs.append((start, length))


def without(runs: Sequence[Run], others: Sequence[Run]) -> list[Run]:
    """What of `runs` is in none of `others`; both in ascending order."""
    return [(start, length) for run in runs for start, length, is_other in _parts(*run, others) if not is_other]


def _parts(start: int, length: int, ranges: Sequence[Run]) -> Iterator[tuple[int, int, bool]]:
    """The range cut where one of `ranges` begins or ends: address, length, whether it is in one of them."""
    end = start + length
    for index in range(max(0, bisect_left(ranges, (start, 0)) - 1), len(ranges)):
        other, other_length = ranges[index]
        if other >= end:
            break
        low, high = max(start, other), min(end, other + other_length)
        if low < high:
            if start < low:
                yield start, low - start, False
            yield low, high - low, True
            start = high
    if start < end:
        yield start, end - start, False
