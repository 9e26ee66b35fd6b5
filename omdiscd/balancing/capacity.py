"""The CPUs and memory available to this node.

In a container or a virtual cluster, the cgroup's CPU quota and memory limit determine the node's size.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from migrated.memory.free_memory import used_bytes
from omdiscd.admin.machine import memory_bytes
from omdiscd.balancing.cgroups import groups_of, read_file
from omprotocol.processor_count import cpu_count

BELIEVED_S = 5.0
"""How long the limits are cached. Memory usage is read every time."""
_UNLIMITED_BYTES = 1 << 60


class MemoryLimit(NamedTuple):
    """The memory limit of one of our cgroups; `version` is the cgroup version."""

    bytes: float
    directory: Path
    version: int

    @property
    def used_bytes(self) -> float:
        """Memory in use, excluding the page cache, which the kernel can reclaim."""
        return float(used_bytes(self.directory, self.version))


class Capacity:
    """The node's CPU and memory limits, cached."""

    def __init__(self) -> None:
        self._read_at_s = float("-inf")
        self._processors = processors()
        self._limits: list[MemoryLimit] = []

    def look(self, now_s: float) -> None:
        """Reread the limits if the cached values have expired."""
        if now_s - self._read_at_s >= BELIEVED_S:
            self._read_at_s, self._processors, self._limits = now_s, processors(), memory_limits()

    @property
    def processors(self) -> float:
        """The CPUs available to this node."""
        return self._processors

    def memory(self) -> tuple[float, float]:
        """Return (total, used) memory in bytes."""
        return memory(self._limits)


def processors() -> float:
    """CPUs this process may use: its affinity, or a smaller quota of its control groups."""
    allowed = float(cpu_count())
    return min([allowed, *_quotas()])


def memory(limits: Sequence[MemoryLimit]) -> tuple[float, float]:
    """Return (total, used) memory in bytes, within the tightest limit. Reclaimable caches do not count as used."""
    available, _free, total = memory_bytes()
    tightest = min((limit for limit in limits if limit.bytes < total), default=None)
    if tightest is not None:
        return tightest.bytes, min(tightest.used_bytes, tightest.bytes)
    return float(total), float(total - available)


def memory_limits() -> list[MemoryLimit]:
    """The memory limits of our cgroups and their visible ancestors."""
    found = []
    for directory in groups_of("self", "memory"):
        limit = read_file(directory, "memory.limit_in_bytes")
        if limit and int(limit) < _UNLIMITED_BYTES:
            found.append(MemoryLimit(float(limit), directory, 1))
    for directory in groups_of("self", ""):
        limit = read_file(directory, "memory.max")
        if limit and limit != "max":
            found.append(MemoryLimit(float(limit), directory, 2))
    return found


def _quotas() -> list[float]:
    found = []
    for directory in groups_of("self", "cpu"):
        quota, period = read_file(directory, "cpu.cfs_quota_us"), read_file(directory, "cpu.cfs_period_us")
        if quota and period and int(quota) > 0:
            found.append(int(quota) / int(period))
    for directory in groups_of("self", ""):
        words = read_file(directory, "cpu.max").split()
        if len(words) == 2 and words[0] != "max":
            found.append(int(words[0]) / int(words[1]))
    return found
