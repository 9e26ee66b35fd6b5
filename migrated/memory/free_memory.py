"""How much more memory a process can get before the kernel kills one, apart from limits of its own.

A process can take a gigabyte in a fraction of a second, and cgroups have no portable way to wait for that: version 1
can only fail allocations, and reports no usage without the page cache.  So a shim looks again before the memory that it
has just seen could be used up.
"""

import os
from typing import Final

from migrated.linux.cgroup_limits import PREFIX
from migrated.linux.clock import now
from migrated.memory.node_memory import MemoryGroup, groups_above, limits_of, sizes

RESERVE_BYTES, RESERVE_SHARE = 128 << 20, 0.03
"""A host keeps the larger of these free, for what guests take before they are frozen."""
_BYTES_PER_CPU_S: Final = 4e9
_CPUS_MAX: Final = 8
"""These two say how fast processes can take memory."""
_SHORTEST_S, _LONGEST_S, _WHILE_SHORT_S = 0.01, 2.0, 0.05


def reserve_bytes(total_bytes: float) -> float:
    """What is kept free of a host, or of a cgroup, of this size."""
    return max(RESERVE_BYTES, RESERVE_SHARE * total_bytes)


def lasts_s(spare_bytes: float, cpus: float) -> float:
    """The shortest time in which so many processors can use up this memory."""
    return spare_bytes / (_BYTES_PER_CPU_S * min(cpus, _CPUS_MAX))


def _groups_of_jail(pid: int) -> list[MemoryGroup]:
    """Without those inside the jail, which hold the job's own limits."""
    groups = groups_above(pid)
    return groups[next((at for at, one in enumerate(groups) if one.directory.name.startswith(PREFIX)), 0) :]


class HostMemory:
    """One for each shim.  All its jobs share each look, and so wake up together."""

    def __init__(self) -> None:
        self._groups: list[MemoryGroup] = []
        self._is_short = False
        self._next_s = 0.0

    def look(self, pid: int) -> tuple[bool, float]:
        """Whether memory is short, and the seconds until that could change.  `pid` is a guest's.  Raises OSError."""
        if now() >= self._next_s - _SHORTEST_S / 2:
            self._groups = self._groups or _groups_of_jail(pid)
            spare = min(free - reserve_bytes(total) for total, free in sizes(limits_of(self._groups)))
            safe_s = lasts_s(spare, len(os.sched_getaffinity(0)))
            self._is_short = spare < 0
            self._next_s = now() + (_WHILE_SHORT_S if self._is_short else min(max(_SHORTEST_S, safe_s), _LONGEST_S))
        return self._is_short, self._next_s - now()
