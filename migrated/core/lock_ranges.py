"""Sets of locked bytes of a file, as sorted ranges with both ends included.  Pure."""

Ranges = list[tuple[int, int]]


def with_range(ranges: Ranges, start: int, end: int) -> Ranges:
    """Add the bytes `start` to `end` to the ranges, merging those that overlap or touch."""
    touching = [one for one in ranges if one[0] <= end + 1 and one[1] >= start - 1]
    others = [one for one in ranges if one not in touching]
    joined = (min([start, *(one[0] for one in touching)]), max([end, *(one[1] for one in touching)]))
    return sorted([*others, joined])


def without_range(ranges: Ranges, start: int, end: int) -> Ranges:
    """Remove the bytes `start` to `end` from the ranges."""
    left: Ranges = []
    for first, last in ranges:
        if last < start or first > end:
            left.append((first, last))
            continue
        if first < start:
            left.append((first, start - 1))
        if last > end:
            left.append((end + 1, last))
    return left
