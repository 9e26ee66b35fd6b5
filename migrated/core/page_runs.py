"""Sets of pages, as lists of runs: address ranges in ascending order that do not overlap.  Pure."""

import itertools
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

Run = tuple[int, int]
"""Address and length in bytes."""


class Extent(NamedTuple):
    """`length` bytes at `start`, whose contents are at the address `source` of this process."""

    start: int
    length: int
    source: int

    @property
    def end(self) -> int:
        """The first address after it."""
        return self.start + self.length

    def part(self, start: int, end: int) -> Extent:
        """Its part from `start` to `end`, which has no positive length if there is none."""
        start, end = max(start, self.start), min(end, self.end)
        return Extent(start, end - start, self.source + start - self.start)


def size_of(runs: Iterable[Run]) -> int:
    """The number of bytes in the runs."""
    return sum(length for _, length in runs)


def union(*sets: Iterable[Run]) -> list[Run]:
    """The pages that are in any of the sets, with adjacent runs joined.  The sets need not be in order."""
    joined: list[Run] = []
    end = -1
    for start, length in sorted(itertools.chain(*sets)):
        if start > end:
            joined.append((start, length))
            end = start + length
        elif start + length > end:
            end = start + length
            joined[-1] = (joined[-1][0], end - joined[-1][0])
    return joined


def without(runs: Sequence[Run], others: Sequence[Run]) -> list[Run]:
    """The parts of `runs` that lie in none of `others`."""
    return [(start, length) for run in runs for start, length, is_other in split(*run, others) if not is_other]


def within(runs: Sequence[Run], others: Sequence[Run]) -> list[Run]:
    """The parts of `runs` that lie in `others`, cut at the bounds of both."""
    return [(start, length) for run in runs for start, length, is_other in split(*run, others) if is_other]


def largest(runs: list[Run], count: int) -> list[Run]:
    """The `count` longest runs."""
    return runs if len(runs) <= count else sorted(sorted(runs, key=lambda run: -run[1])[:count])


def split(start: int, length: int, ranges: Sequence[Run]) -> Iterator[tuple[int, int, bool]]:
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
