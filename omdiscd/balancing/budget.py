"""Limits the CPU time of the ticks between the regular ones, which is taken from the jobs. Pure."""

from typing import Final

SHARE: Final = 0.02
"""Of one CPU, or of the node's quota if that is less.  Both this and SAVED_S grow with a wider node."""
SAVED_S: Final = 0.1
"""The CPU time that may be spent at once, for example on a burst of new processes."""
_NARROW_CPUS, _WIDTH_MAX = 4, 8


class Budget:
    """A token bucket of CPU seconds."""

    def __init__(self) -> None:
        self._left_s = SAVED_S
        self._at = 0.0

    def allows(self, cpus: float, now: float) -> bool:
        """Whether there is CPU time left for another tick."""
        width = min(max(1.0, cpus / _NARROW_CPUS), _WIDTH_MAX)
        self._left_s = min(SAVED_S * width, self._left_s + SHARE * width * min(1.0, cpus) * max(0.0, now - self._at))
        self._at = now
        return self._left_s > 0

    def spend(self, cpu_s: float) -> None:
        """Count the CPU time of a tick."""
        self._left_s -= cpu_s
