"""Limits the CPU time that the balancer takes from the jobs for work that can wait, such as extra ticks. Pure."""

from typing import Final

SHARE: Final = 0.02
"""Of one CPU, or of the node's quota if that is less.  Both this and SAVED_S grow with a wider node."""
SAVED_S: Final = 0.1
"""The CPU time that may be spent at once, for example on a burst of new processes."""
_NARROW_CPUS, _WIDTH_MAX = 4, 8


class Budget:
    """A token bucket of CPU seconds."""

    def __init__(self, share: float = SHARE, saved_s: float = SAVED_S) -> None:
        self._share, self._saved_s, self._left_s = share, saved_s, saved_s
        self._at = 0.0

    def allows(self, cpus: float, now: float) -> bool:
        """Whether there is CPU time left."""
        width = min(max(1.0, cpus / _NARROW_CPUS), _WIDTH_MAX)
        earned_s = self._share * width * min(1.0, cpus) * max(0.0, now - self._at)
        self._left_s = min(self._saved_s * width, self._left_s + earned_s)
        self._at = now
        return self._left_s > 0

    def spend(self, cpu_s: float) -> None:
        """Count CPU time that has been used."""
        self._left_s -= cpu_s
