"""The CPUs and memory available to this node.

In a container or a virtual cluster, the cgroup's CPU quota and memory limit determine the node's size.
"""

import math

from migrated.memory.node_memory import MemoryLimit, groups_above, guests_group, limits_of, memory
from omdiscd.balancing.cgroups import groups_of, read_file
from omprotocol.processor_count import cpu_count

BELIEVED_S = 5.0
"""How long the limits are cached. Memory usage is read every time."""


class Capacity:
    """The node's CPU and memory limits, cached."""

    def __init__(self) -> None:
        self._read_at_s = float("-inf")
        self._processors = processors()
        self._limits: list[MemoryLimit] = []
        self._guest_limits: list[MemoryLimit] = []

    def look(self, now_s: float) -> None:
        """Reread the limits if the cached values have expired."""
        if now_s - self._read_at_s >= BELIEVED_S:
            self._read_at_s, self._processors = now_s, processors()
            self.read_memory_limits()

    def read_memory_limits(self) -> None:
        """Reread these at once."""
        self._limits, self._guest_limits = memory_limits(), limits_of(guests_group(groups_above()))

    @property
    def processors(self) -> float:
        """The CPUs available to this node."""
        return self._processors

    def memory(self) -> tuple[float, float]:
        """Return (total, used) memory in bytes."""
        return memory(self._limits)

    def spare_for_guests(self) -> float:
        """The bytes that guests can take under the limit of their slice; infinite if it has none."""
        return min((limit.bytes - limit.used_bytes for limit in self._guest_limits), default=math.inf)


def processors() -> float:
    """CPUs this process may use: its affinity, or a smaller quota of its control groups."""
    allowed = float(cpu_count())
    return min([allowed, *_quotas()])


def memory_limits() -> list[MemoryLimit]:
    """The memory limits of our cgroups and their visible ancestors."""
    return limits_of(groups_above())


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
