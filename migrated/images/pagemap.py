"""Take the memory that is sent separately out of the images.

A dump with `leave_memory` leaves private anonymous memory in the process and lists it as lazy pages.  These entries are
removed here, so that the restore creates the mappings empty, and their addresses are returned to the sender of the
memory.  The same is done for modified pages of private file mappings, which CRIU always writes into the images.

Pages that several processes share are put back as references to a parent snapshot, which holds each of them once.  CRIU
keeps a page shared if it finds the same contents in parent and child.
"""

import contextlib
import os
import shutil
import threading
from bisect import bisect_right
from collections.abc import Sequence
from itertools import accumulate, islice
from pathlib import Path

from migrated.core.page_runs import Run, size_of, split, without
from migrated.images import messages
from migrated.images.image import HEADER_BYTES, decode, decode_first, edit, frame, images_of
from migrated.images.messages import Entry

PAGE_BYTES = 4096
PARENT = "parent"
"""The directory, among the images, of the parent snapshot."""
_IN_PARENT, _LAZY, _PRESENT = 1, 2, 4  # PE_PARENT, PE_LAZY, PE_PRESENT in CRIU's criu/include/pagemap.h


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
        for part, part_length, is_taken in split(start, length, also):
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


def refer_to_parent(images: Path, pid: int, runs: Sequence[Run]) -> None:
    """Have process `pid` restored with the pages `runs` of the parent snapshot, unless its images hold them."""
    with edit(images / f"pagemap-{pid}.img") as entries:
        imaged = [(one.vaddr, (one.nr_pages or one.compat_nr_pages) * PAGE_BYTES) for one in entries[1:]]
        referred = [_entry(run, _IN_PARENT) for run in without(runs, imaged)]
        entries[1:] = sorted((*entries[1:], *referred), key=lambda entry: entry.vaddr)


class ParentSnapshot:
    """Creates the parent snapshot with the pages `runs`, the same for all processes.  Methods raise OSError."""

    def __init__(self, images: Path, runs: Sequence[Run]) -> None:
        self._runs = runs
        self._offsets = [0, *accumulate(length for _, length in runs)]
        self._left_bytes = size_of(runs)
        self._lock = threading.Lock()
        self._pages = images / PARENT / "pages-1.img"
        self._pages.parent.mkdir()
        self._pages.touch()
        entries = b"".join(map(frame, (messages.PagemapHead(pages_id=1), *(_entry(run, _PRESENT) for run in runs))))
        for pagemap in images_of(images, "pagemap-"):
            (images / PARENT / pagemap.name).write_bytes(pagemap.read_bytes()[:HEADER_BYTES] + entries)

    @property
    def is_complete(self) -> bool:
        """Whether all pages have been written."""
        return not self._left_bytes

    def write(self, runs: Sequence[Run], data: memoryview) -> None:
        """Store the contents of some of its pages.  Several threads may call this."""
        with self._pages.open("r+b") as pages:
            at = 0
            for start, length in runs:
                index = bisect_right(self._runs, start, key=lambda run: run[0]) - 1
                if index < 0 or start + length > sum(self._runs[index]):
                    raise OSError(f"the pages at {start:#x} are not shared")
                pages.seek(self._offsets[index] + start - self._runs[index][0])
                at += pages.write(data[at : at + length])
        with self._lock:
            self._left_bytes -= len(data)


def remove_pages(images: Path) -> None:
    """After the restore: remove the images that hold pages, which take as much memory again."""
    shutil.rmtree(images / PARENT, ignore_errors=True)
    with contextlib.suppress(FileNotFoundError):  # the guest has ended
        for pages in images_of(images, "pages-"):
            pages.unlink()


def _entry(run: Run, flags: int) -> Entry:
    # CRIU 4.1 reads the old field and 4.2 the new one.
    return messages.PagemapEntry(
        vaddr=run[0], compat_nr_pages=run[1] // PAGE_BYTES, nr_pages=run[1] // PAGE_BYTES, flags=flags
    )
