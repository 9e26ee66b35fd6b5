"""Counts the fast cores and the efficiency cores among this node's processors.

Source: Documentation/admin-guide/cputopology.rst; tools/perf/Documentation/intel-hybrid.txt.
"""

import functools
import os
from pathlib import Path
from typing import Final

from balancer.topology import ALL_FAST, Topology
from omdiscd.balancing.cgroups import read_file
from omprotocol.processor_count import SHARED_VARIABLE

_SLOW_CLOCK: Final = 0.75
"""A core below this part of the highest clock rate is an efficiency core.  Fast cores differ by a few per cent."""


def own_topology() -> Topology:
    """The topology of the processors that this process may use."""
    return ALL_FAST if os.environ.get(SHARED_VARIABLE) else read_topology(frozenset(os.sched_getaffinity(0)))


@functools.lru_cache(maxsize=1)
def read_topology(processors: frozenset[int], devices: Path = Path("/sys/devices")) -> Topology:
    """The topology of these processors.  A processor about which the kernel says nothing counts as a fast core."""

    def fact(cpu: int, name: str) -> str:
        return read_file(devices, f"system/cpu/cpu{cpu}/{name}")

    cores = {fact(cpu, "topology/thread_siblings_list") or str(cpu): cpu for cpu in processors}.values()
    clocks = {cpu: int(fact(cpu, "cpufreq/cpuinfo_max_freq") or 0) for cpu in cores}
    atoms, slow_khz = _listed(read_file(devices, "cpu_atom/cpus")), _SLOW_CLOCK * max(clocks.values())
    efficient = sum(cpu in atoms or 0 < clocks[cpu] < slow_khz for cpu in cores)
    # With only efficiency cores, the node's speed has been measured on them.
    return Topology(len(cores) - efficient, efficient) if efficient < len(cores) else Topology(len(cores))


def _listed(text: str) -> set[int]:
    """The numbers of a list such as "0-3,8"."""
    ranges = (part.split("-") for part in text.split(",") if part)
    return {cpu for ends in ranges for cpu in range(int(ends[0]), int(ends[-1]) + 1)}
