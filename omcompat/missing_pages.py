"""The pages that an address space has yet to be given, and where their contents are.  Pure."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable

from migrated.core.page_runs import Extent


class MissingPages:
    """Extents in ascending order that do not overlap."""

    def __init__(self, extents: Iterable[Extent] = ()) -> None:
        self._extents = sorted(extents)

    def __bool__(self) -> bool:
        return bool(self._extents)

    def copy(self) -> MissingPages:
        """An independent copy, as for the child of a fork."""
        return MissingPages(self._extents)

    def last(self) -> Extent:
        """The highest extent.  Removing from this end is cheapest."""
        return self._extents[-1]

    def at(self, address: int) -> Extent | None:
        """The extent that contains `address`."""
        first, after = self._overlapping(address, address + 1)
        return self._extents[first] if first < after else None

    def remove(self, start: int, end: int) -> list[Extent]:
        """Remove and return what lies between `start` and `end`."""
        first, after = self._overlapping(start, end)
        if not (found := self._extents[first:after]):
            return []
        edges = found[0].part(0, start), found[-1].part(end, found[-1].end)
        self._extents[first:after] = [edge for edge in edges if edge.length > 0]
        return [one.part(start, end) for one in found]

    def replace(self, start: int, end: int, extents: list[Extent]) -> None:
        """Make `extents` the only ones between `start` and `end`."""
        self.remove(start, end)
        at = bisect_left(self._extents, (start,))
        self._extents[at:at] = extents

    def _overlapping(self, start: int, end: int) -> tuple[int, int]:
        first = bisect_left(self._extents, (start,))
        if first and self._extents[first - 1].end > start:
            first -= 1
        return first, bisect_left(self._extents, (end,))
