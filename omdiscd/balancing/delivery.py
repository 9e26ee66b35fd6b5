"""Detects whether this node gets the CPU time it should. Pure.

A node in a virtual machine or on a busy test machine gets less than its CPUs or quota suggest, and so do its
neighbours. Slow progress of a process on another host is then no evidence against that host.
"""

from collections.abc import Iterable

from balancer.events import ProcessSample

KEPT = 0.7
"""The weight of the old average at each tick."""
ENOUGH = 0.75


class CpuDelivery:
    """A moving average of CPU time received against CPU time due. One per daemon."""

    def __init__(self) -> None:
        self._before: dict[int, tuple[float, float]] = {}
        self._at: float | None = None
        self._got = self._due = 0.0

    def observe(self, samples: Iterable[ProcessSample], cpus: float, now: float) -> None:
        """Add a tick's samples: the CPU time they got, and what `cpus` CPUs should have given them."""
        current = {sample.pid: (sample.cpu_s, sample.run_delay_s) for sample in samples}
        both = [(self._before[pid], current[pid]) for pid in current.keys() & self._before.keys()]
        elapsed = now - self._at if self._at is not None else 0.0
        got = sum(max(0.0, after[0] - before[0]) for before, after in both)
        wanted = got + sum(max(0.0, after[1] - before[1]) for before, after in both)
        self._got = KEPT * self._got + got
        self._due = KEPT * self._due + min(wanted, cpus * max(0.0, elapsed))
        self._before, self._at = current, now

    @property
    def is_short(self) -> bool:
        """True if this node gets clearly less CPU time than it should."""
        return self._got < ENOUGH * self._due
