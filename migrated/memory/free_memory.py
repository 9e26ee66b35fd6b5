"""How much more memory a process can get before the kernel kills one, apart from limits of its own.

A process can take a gigabyte in a fraction of a second, and cgroups have no portable way to wait for that: version 1
can only fail allocations, and reports no usage without the page cache.  So a shim looks again before the memory that it
has just seen could be used up.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from migrated.linux.cgroup_limits import PREFIX, available_bytes, total_bytes
from migrated.linux.cgroups import groups_of, read_words, with_controller
from migrated.linux.clock import now

RESERVE_BYTES, RESERVE_SHARE = 128 << 20, 0.03
"""A host keeps the larger of these free, for what guests take before they are frozen."""
_BYTES_PER_CPU_S, _CPUS_MAX = 4e9, 8
"""How fast processes can take memory."""
_SHORTEST_S, _LONGEST_S, _WHILE_SHORT_S = 0.01, 2.0, 0.05
_LIMIT: Final = {1: "memory.limit_in_bytes", 2: "memory.max"}
_USAGE: Final = {1: "memory.usage_in_bytes", 2: "memory.current"}


def used_bytes(group: Path, version: int) -> int:
    """What a cgroup uses, except for the page cache, which the kernel can reclaim; 0 if it is gone."""
    words, prefix = read_words(str(group), "memory.stat"), "total_" if version == 1 else ""
    counted = dict(zip(words[::2], words[1::2], strict=True))
    cache = sum(int(counted.get(f"{prefix}{kind}_file", 0)) for kind in ("active", "inactive"))
    return max(0, sum(map(int, read_words(str(group), _USAGE[version]))) - cache)


class MemoryLimits:
    """The machine's memory and the cgroups of the process `pid`, without those inside its jail.  Raises OSError."""

    def __init__(self, pid: int) -> None:
        self._groups: list[Path] = []
        self._version = 0
        if (own := with_controller(groups_of(pid), "memory")) is not None:
            path, self._version = Path(own.path), own.version
            groups = [one for one in (path, *path.parents) if one.is_relative_to(own.mount_point)]
            self._groups = groups[next((at for at, one in enumerate(groups) if one.name.startswith(PREFIX)), 0) :]

    def spare_bytes(self) -> int:
        """How much can be taken before the machine, or one of the groups, is down to its reserve.  May be negative."""
        sizes = [(available_bytes(), machine_bytes := total_bytes())]
        for group in self._groups:
            words = read_words(str(group), _LIMIT[self._version])
            if words and words[0].isdigit() and (limit := int(words[0])) < machine_bytes:
                sizes.append((limit - used_bytes(group, self._version), limit))
        return min(free - max(RESERVE_BYTES, int(RESERVE_SHARE * total)) for free, total in sizes)


class HostMemory:
    """One for each shim.  All its jobs share each look, and so wake up together."""

    def __init__(self) -> None:
        self._limits: MemoryLimits | None = None
        self._is_short = False
        self._next_s = 0.0

    def look(self, pid: int) -> tuple[bool, float]:
        """Whether memory is short, and the seconds until that could change.  `pid` is a guest's.  Raises OSError."""
        if now() >= self._next_s - _SHORTEST_S / 2:
            self._limits = self._limits or MemoryLimits(pid)
            spare = self._limits.spare_bytes()
            lasts_s = spare / (_BYTES_PER_CPU_S * min(len(os.sched_getaffinity(0)), _CPUS_MAX))
            self._is_short = spare < 0
            self._next_s = now() + (_WHILE_SHORT_S if self._is_short else min(max(_SHORTEST_S, lasts_s), _LONGEST_S))
        return self._is_short, self._next_s - now()
