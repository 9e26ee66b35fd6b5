"""Tracks how long a node's load has lasted.

A new imbalance is likely to vanish soon; an old one is likely to last. For each integer load level, this module records
since when the load has been at or above it.
"""

MAX_LEVELS = 256
SLACK = 0.25  # a load this much below a level still counts as at the level
ABOUT = 8  # a load lower by 1/ABOUT counts as the same, because measurements fluctuate


class Steadiness:
    """Since when the load has been at least 1, 2, 3 ... processes."""

    def __init__(self) -> None:
        self._since: list[float] = []

    def observe(self, load: float, now: float) -> None:
        """Record the current load."""
        levels = min(int(load + SLACK), MAX_LEVELS)
        since = self._since
        if len(since) > levels:
            del since[levels:]
        while len(since) < levels:
            since.append(now)

    def above_s(self, cpus: float, now: float) -> float:
        """For how long there has been at least one process more than `cpus`."""
        level = max(1, round(cpus))
        return max(0.0, now - self._since[level]) if level < len(self._since) else 0.0

    def lasted_s(self, now: float) -> float:
        """For how long the load has been at least about what it is now; 0 without load."""
        levels = len(self._since)
        return max(0.0, now - self._since[levels - 1 - levels // ABOUT]) if levels else 0.0
