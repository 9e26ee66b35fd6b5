"""Finds the placeholder of dormant memory at an address of a guest."""

from __future__ import annotations

from typing import NamedTuple

from migrated.core.dormant_memory import PLACEHOLDER_PREFIX, placeholder_number
from migrated.probe.maps import as_process_gone, maps_lines


class DormantPlace(NamedTuple):
    """An offset in the dormant memory with this number."""

    memory: int
    offset: int


def place_of(tid: int, address: int, size_bytes: int = 1) -> DormantPlace | None:
    """What these bytes stand for; None unless they lie in one placeholder.  Raises ProcessGone."""
    with as_process_gone(tid):
        for line in maps_lines(tid, PLACEHOLDER_PREFIX):
            start, end = line.bounds
            if start <= address <= end - size_bytes and (number := placeholder_number(line.name)) is not None:
                return DormantPlace(number, int(line.offset, 16) + address - start)
    return None
