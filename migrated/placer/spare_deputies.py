"""Limits how many jobs get the usual deputy before they need it.  Pure.

Only the usual deputy has a proxy child, without which a signal to the process group misses the job's children.  But it
costs more than the whole start of a job, so most jobs of a build must do without.
"""

from __future__ import annotations

import math
from typing import Final

_AT_ONCE: Final = 4
_EVERY_S: Final = 3.0
_QUIET_S: Final = 0.45


class SpareDeputies:
    """A token bucket."""

    def __init__(self) -> None:
        self._full_at_s = self._started_at_s = -math.inf

    def note_start(self, now_s: float) -> None:
        """A job starts.  None gets its deputy early while starts keep coming."""
        self._started_at_s = now_s

    def take(self, now_s: float) -> bool:
        """Whether another job may get its deputy early."""
        full_at_s = max(self._full_at_s, now_s) + _EVERY_S
        if now_s < self._started_at_s + _QUIET_S or full_at_s > now_s + _AT_ONCE * _EVERY_S:
            return False
        self._full_at_s = full_at_s
        return True
