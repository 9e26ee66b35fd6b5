"""What a dump has left in the process, and changed pages of files, leave the images; the rest stays as it was."""

from pathlib import Path

from migrated.core.page_runs import without
from migrated.images.image import read
from migrated.images.messages import (
    Entry,
    PagemapEntry,
    PagemapHead,
)
from migrated.images.pagemap import PAGE_BYTES, take_lazy_pages
from tests.support.images import write_image

LAZY, PRESENT = 2, 4


def dumped(directory: Path, *entries: tuple[int, int, int]) -> None:
    """A page map of (page, count, flags), and the pages it says are there, each filled with its number."""
    parts = (
        PagemapEntry(vaddr=page * PAGE_BYTES, compat_nr_pages=n, flags=flags, nr_pages=n) for page, n, flags in entries
    )
    write_image(directory / "pagemap-7.img", PagemapHead(pages_id=3), *parts)
    there = [page + index for page, n, flags in entries if flags & PRESENT for index in range(n)]
    (directory / "pages-3.img").write_bytes(b"".join(bytes([page]) * PAGE_BYTES for page in there))


def left(directory: Path) -> tuple[list[tuple[int, int]], list[int]]:
    """Page and count of what the page map still has, and the numbers of the pages in the images."""
    _, *entries = read(directory / "pagemap-7.img")
    assert all(entry.compat_nr_pages == entry.nr_pages for entry in entries)
    pages = (directory / "pages-3.img").read_bytes()[::PAGE_BYTES]
    return [(entry.vaddr // PAGE_BYTES, entry.nr_pages) for entry in entries], list(pages)


def runs(*pages: tuple[int, int]) -> list[tuple[int, int]]:
    return [(page * PAGE_BYTES, count * PAGE_BYTES) for page, count in pages]


def test_what_is_to_come_leaves_the_page_map(tmp_path: Path) -> None:
    dumped(tmp_path, (10, 2, LAZY), (12, 3, LAZY), (20, 1, PRESENT), (30, 1, LAZY))
    assert take_lazy_pages(str(tmp_path), 7) == runs((10, 5), (30, 1))
    assert left(tmp_path) == ([(20, 1)], [20])


def test_changed_pages_of_files_leave_the_images(tmp_path: Path) -> None:
    dumped(tmp_path, (10, 6, PRESENT), (16, 1, LAZY), (20, 2, PRESENT), (30, 3, PRESENT))
    taken = take_lazy_pages(str(tmp_path), 7, runs((5, 2), (11, 2), (14, 4), (30, 3)))
    assert taken == runs((11, 2), (14, 3), (30, 3))
    assert left(tmp_path) == ([(10, 1), (13, 1), (20, 2)], [10, 13, 20, 21])


def test_the_page_map_of_criu_4_1_has_only_the_old_count(tmp_path: Path) -> None:
    def entry(page: int, count: int) -> Entry:
        return PagemapEntry(vaddr=page * PAGE_BYTES, compat_nr_pages=count, flags=PRESENT)

    write_image(tmp_path / "pagemap-7.img", PagemapHead(pages_id=3), entry(10, 3))
    (tmp_path / "pages-3.img").write_bytes(bytes(3 * PAGE_BYTES))
    assert take_lazy_pages(str(tmp_path), 7, runs((10, 1))) == runs((10, 1))
    assert read(tmp_path / "pagemap-7.img")[1:] == [entry(11, 2)]


def test_what_was_sent_already_is_left_out() -> None:
    wanted, sent = runs((10, 10), (30, 5), (40, 1)), runs((5, 6), (12, 2), (15, 1), (18, 14), (50, 1))
    assert without(wanted, sent) == runs((11, 1), (14, 1), (16, 2), (32, 3), (40, 1))
