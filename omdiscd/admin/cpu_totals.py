"""The CPU time of this node's processes over all nodes, for the process lists.

The kernel at home counts the time at home, also in a deputy, and the present host reports the time there.  This module
keeps the rest, the time on earlier hosts, until the daemon ends.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Mapping
from typing import Final

from omprotocol.bounded_dict import BoundedDict
from omprotocol.proc_stat import ProcStat

_PROCESSES_MAX: Final = 4096
_TICKS_PER_S: Final = os.sysconf("SC_CLK_TCK")


class CpuTotals:
    """Both methods read /proc, and ignore a process that has ended."""

    def __init__(self) -> None:
        self._earlier: BoundedDict[int, tuple[int, float]] = BoundedDict(_PROCESSES_MAX)
        """By PID: its start time in ticks, and its seconds on earlier hosts."""

    def add(self, used_s: Mapping[int, float]) -> None:
        """These processes have left a host, on which they have used so much."""
        for pid, more_s in used_s.items():
            with contextlib.suppress(OSError):
                start = ProcStat.read(pid).start_ticks
                self._earlier[pid] = start, self._earlier_s(pid, start) + more_s

    def total_s(self, pid: int, on_host_s: float | None) -> float | None:
        """None if the kernel at home has counted it all.  `on_host_s`: the time on its present host, if any."""
        if on_host_s is not None or pid in self._earlier:
            with contextlib.suppress(OSError):
                stat = ProcStat.read(pid)
                away_s = self._earlier_s(pid, stat.start_ticks) + (on_host_s or 0.0)
                return round(stat.cpu_ticks / _TICKS_PER_S + away_s, 2)
        return None

    def _earlier_s(self, pid: int, start: int) -> float:
        known_start, used_s = self._earlier.get(pid, (0, 0.0))
        return used_s if known_start == start else 0.0
