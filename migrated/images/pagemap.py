"""Take the memory that is sent separately out of the images.

A dump with `leave_memory` leaves private anonymous memory in the process and lists it as lazy pages.  These entries are
removed here, so that the restore creates the mappings empty, and their addresses are returned to the sender of the
memory.  The same is done for modified pages of private file mappings, which CRIU always writes into the images.
"""

from __future__ import annotations

import os
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from itertools import islice
from pathlib import Path

from migrated.images.image import HEADER_BYTES, decode, decode_first, frame

PAGE_BYTES = 4096
Run = tuple[int, int]
"""Address and length in bytes."""
_LAZY, _PRESENT = 2, 4  # PE_LAZY, PE_PRESENT in CRIU's criu/include/pagemap.h


def take_lazy_pages(images_dir: str, pid: int, also: Sequence[Run] = ()) -> list[Run]:
    """Remove the lazy pages from the pagemap of process `pid`, and return them as runs in ascending order.

    `also`: ranges, in ascending order, whose pages are removed from the images and returned as well.
    Raises ValueError, OSError.
    """
    path = Path(images_dir, f"pagemap-{pid}.img")
    raw = path.read_bytes()
    head = decode_first(path.name, raw)
    pages = Path(images_dir, f"pages-{head.pages_id}.img")
    kept, offset = [frame(head)], 0
    kept_pages: list[Run] = []
    runs: list[Run] = []
    for entry in islice(decode(path.name, raw), 1, None):  # one at a time: a large process has very many
        start, length = entry.vaddr, (entry.nr_pages or entry.compat_nr_pages) * PAGE_BYTES
        flags = entry.flags if entry.HasField("flags") else _PRESENT
        if not flags & _PRESENT:
            if flags & _LAZY:
                _add(runs, start, length)
            else:
                kept.append(frame(entry))
            continue
        for part, part_length, is_taken in _parts(start, length, also):
            if is_taken:
                _add(runs, part, part_length)
            else:
                entry.vaddr, entry.compat_nr_pages = part, part_length // PAGE_BYTES
                if entry.HasField("nr_pages"):  # not before CRIU 4.2
                    entry.nr_pages = entry.compat_nr_pages
                kept.append(frame(entry))
                kept_pages.append((offset + part - start, part_length))
        offset += length
    path.write_bytes(raw[:HEADER_BYTES] + b"".join(kept))
    with pages.open("rb", buffering=0) as written:
        content = b"".join(os.pread(written.fileno(), length, at) for at, length in kept_pages)
    pages.write_bytes(content)
    return runs


def _add(runs: list[Run], start: int, length: int) -> None:
    if runs and sum(runs[-1]) == start:
        start, length = runs[-1][0], runs.pop()[1] + length
    runs.append((start, length))


def without(runs: Sequence[Run], others: Sequence[Run]) -> list[Run]:
    """The parts of `runs` that lie in none of `others`.  Both are in ascending order."""
    return [(start, length) for run in runs for start, length, is_other in _parts(*run, others) if not is_other]


def _parts(start: int, length: int, ranges: Sequence[Run]) -> Iterator[tuple[int, int, bool]]:
    """Split a range at the bounds of `ranges`.  Yields address, length, and whether the part lies in one of them."""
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
