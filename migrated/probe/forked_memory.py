"""Measures the copy-on-write pages that the processes of a tree still share since their fork.

A restore in place writes each process's memory separately, so each gets its own copy.
"""

from collections.abc import Collection
from typing import Final

import msgspec

from migrated.probe.maps import read_memory_totals
from migrated.probe.tree_memory import in_place_bytes

_TOLERATED_BYTES: Final = 32 << 20
_TOLERATED_SHARE: Final = 0.25
_UNSHARED_SHARE: Final = 0.98


class ForkedMemory(msgspec.Struct, frozen=True):
    """Anonymous memory of a tree: what it takes now, and what it would take without sharing.

    `in_place_bytes`: the latter with its shared memory, and with what is swapped out.
    """

    used_bytes: int = 0
    unshared_bytes: int = 0
    in_place_bytes: int = 0

    @property
    def would_multiply(self) -> bool:
        """Whether a restore in place would need noticeably more memory than the tree uses now."""
        return self.unshared_bytes - self.used_bytes > max(_TOLERATED_BYTES, _TOLERATED_SHARE * self.used_bytes)


def read_forked_memory(pids: Collection[int]) -> ForkedMemory:
    """Measure the anonymous memory of these stopped processes.  Walks their page tables.  Raises ProcessGone."""
    if len(pids) < 2:
        return ForkedMemory()
    totals = [read_memory_totals(pid) for pid in pids]
    used, unshared = (sum(one.get(name, 0) for one in totals) for name in ("Pss_Anon", "Anonymous"))
    return ForkedMemory(used, unshared, in_place_bytes(pids))


def shares_pages(pid: int) -> bool:
    """Whether a process shares a part of its anonymous memory.  Walks its page tables.  Raises ProcessGone."""
    totals = read_memory_totals(pid)
    return totals.get("Pss_Anon", 0) < _UNSHARED_SHARE * totals.get("Anonymous", 0)
