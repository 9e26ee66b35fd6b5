"""What a dump has left in the process, and changed pages of files, leave the images; the rest stays as it was."""

from __future__ import annotations

import struct
from pathlib import Path

from migrated.images.codec import HEADER_BYTES, fields, read_entries, write_varint
from migrated.images.pagemap import PAGE_BYTES, take_memory_left, without

LAZY, PRESENT = 2, 4
HEADER = bytes(range(HEADER_BYTES))


def entry(*numbers: tuple[int, int]) -> bytes:
    return b"".join(write_varint(number << 3) + write_varint(value) for number, value in numbers)


def dumped(directory: Path, *entries: tuple[int, int, int]) -> None:
    """A page map of (page, count, flags), and the pages it says are there, each filled with its number."""
    parts = [entry((1, 3)), *(entry((1, page * PAGE_BYTES), (2, n), (4, flags), (5, n)) for page, n, flags in entries)]
    image = b"".join(struct.pack("<I", len(part)) + part for part in parts)
    (directory / "pagemap-7.img").write_bytes(HEADER + image)
    there = [page + index for page, n, flags in entries if flags & PRESENT for index in range(n)]
    (directory / "pages-3.img").write_bytes(b"".join(bytes([page]) * PAGE_BYTES for page in there))


def left(directory: Path) -> tuple[list[tuple[int, int]], list[int]]:
    """Page and count of what the page map still has, and the numbers of the pages in the images."""
    _, *entries = read_entries(str(directory / "pagemap-7.img"))
    numbers = [{number: value for number, _, value in fields(one) if isinstance(value, int)} for one in entries]
    assert all(one[2] == one[5] for one in numbers)
    return [(one[1] // PAGE_BYTES, one[5]) for one in numbers], list(
        (directory / "pages-3.img").read_bytes()[::PAGE_BYTES]
    )


def runs(*pages: tuple[int, int]) -> list[tuple[int, int]]:
    return [(page * PAGE_BYTES, count * PAGE_BYTES) for page, count in pages]


def test_what_is_to_come_leaves_the_page_map(tmp_path: Path) -> None:
    dumped(tmp_path, (10, 2, LAZY), (12, 3, LAZY), (20, 1, PRESENT), (30, 1, LAZY))
    assert take_memory_left(str(tmp_path), 7) == runs((10, 5), (30, 1))
    assert left(tmp_path) == ([(20, 1)], [20])


def test_changed_pages_of_files_leave_the_images(tmp_path: Path) -> None:
    dumped(tmp_path, (10, 6, PRESENT), (16, 1, LAZY), (20, 2, PRESENT), (30, 3, PRESENT))
    taken = take_memory_left(str(tmp_path), 7, runs((5, 2), (11, 2), (14, 4), (30, 3)))
    assert taken == runs((11, 2), (14, 3), (30, 3))
    assert left(tmp_path) == ([(10, 1), (13, 1), (20, 2)], [10, 13, 20, 21])


def test_what_was_sent_already_is_left_out() -> None:
    wanted, sent = runs((10, 10), (30, 5), (40, 1)), runs((5, 6), (12, 2), (15, 1), (18, 14), (50, 1))
    assert without(wanted, sent) == runs((11, 1), (14, 1), (16, 2), (32, 3), (40, 1))
