"""The pure parts of file locks: ranges, the kernel's structures, images, and the locks that a return would lose."""

import itertools
import os

import pytest
from hypothesis import given
from hypothesis import strategies as st

from migrated.core.file_locks import FLOCK, OPEN_FILE, POSIX, TO_THE_END, WRITE, FileLock, from_kernel, to_kernel
from migrated.core.lock_ranges import Ranges, with_range, without_range
from migrated.images.image import decode
from migrated.inplace.fd_diff import loses_lock
from migrated.ptrace.process_state import OpenFile
from migrated.resources.locks.lock_images import with_file_locks

SPAN = st.tuples(st.integers(0, 40), st.integers(0, 10))


@given(st.lists(st.tuples(st.booleans(), SPAN)))
def test_ranges_are_the_bytes_that_were_locked(steps: list[tuple[bool, tuple[int, int]]]) -> None:
    ranges: Ranges = []
    expected: set[int] = set()
    for takes, (start, length) in steps:
        span = set(range(start, start + length + 1))
        ranges = (with_range if takes else without_range)(ranges, start, start + length)
        expected = expected | span if takes else expected - span
        assert {byte for first, last in ranges for byte in range(first, last + 1)} == expected
        assert all(last + 1 < first for (_, last), (first, _) in itertools.pairwise(ranges))


@pytest.mark.parametrize(("start", "end"), [(0, TO_THE_END), (5, 5), (7, 1 << 40)])
def test_struct_flock_round_trips(start: int, end: int) -> None:
    assert from_kernel(to_kernel(WRITE, start, end)) == (WRITE, start, end, 0)


def test_locks_are_added_to_the_images() -> None:
    locks = [FileLock(300, 4, POSIX, WRITE, 5, 14), FileLock(301, 5, FLOCK, 0), FileLock(300, 6, OPEN_FILE, 0, 7, 9)]
    images = with_file_locks(with_file_locks({"core-1.img": b""}, locks[:1]), locks[1:])
    entries = decode("filelocks.img", images["filelocks.img"])
    found = [[entry.flag, entry.type, entry.pid, entry.fd, entry.start, entry.len] for entry in entries]
    assert found == [[1, 1, 300, 4, 5, 10], [2, 0, 301, 5, 0, 0], [4, 0, 300, 6, 7, 3]]


@pytest.mark.parametrize(
    ("kind", "body", "lost"),
    [
        (POSIX, {3: 1, 4: 1, 5: 1}, False),
        (POSIX, {3: 1, 4: 1}, True),  # closing any descriptor of the file releases POSIX locks
        (FLOCK, {5: 1}, False),  # these follow their open file
        (OPEN_FILE, {3: 2, 5: 1}, False),
    ],
)
def test_closing_descriptors_loses_a_lock(kind: str, body: dict[int, int], lost: bool) -> None:
    def opened(fd: int, inode: int, twin: int) -> OpenFile:
        return OpenFile(fd, "/file", "file", os.O_RDWR, 0, twin, [], inode)

    home = [opened(3, 1, 3), opened(4, 1, 3), opened(5, 1, 5)]
    there = [opened(fd, inode, fd) for fd, inode in body.items()]
    assert loses_lock(home, there, [FileLock(300, 3, kind, WRITE)]) is lost
