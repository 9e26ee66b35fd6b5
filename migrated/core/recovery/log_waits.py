"""Notices a job that waits for an answer to what it writes to a log, so that holding its writes slows it down.  Pure.

Such a job writes, is silent until its writes are passed on, gets some input, and writes again.  A job that only logs
can look like that once.  So it takes two such holds in a row.
"""

from typing import Final

_BURST_S: Final = 0.5
_SHARE: Final = 0.03
"""The part of its time that such a job may lose."""


class LogWaits:
    """The holds of one job.  Times are seconds on one clock."""

    def __init__(self) -> None:
        self._first_s = self._last_s = self._released_s = self._holds_from_s = 0.0
        self._silent_s = self._lost_s = 0.0

    def may_begin(self, now_s: float, input_s: float) -> bool:
        """Whether to begin a hold with the write that has just come.  `input_s`: when the job last got any input."""
        silent_s, self._silent_s = self._silent_s, 0.0
        if silent_s < _BURST_S or input_s < self._released_s:
            self._lost_s = 0.0
        elif self._lost_s:
            self._holds_from_s, self._lost_s = now_s + (self._lost_s + silent_s) / _SHARE, 0.0
        else:
            self._lost_s = silent_s
        self._first_s = now_s
        return now_s >= self._holds_from_s

    def note_write(self, now_s: float) -> None:
        """A write is held."""
        self._last_s = now_s

    def note_release(self, now_s: float) -> None:
        """The held writes are carried out."""
        self._released_s = now_s
        self._silent_s = now_s - self._last_s if self._last_s - self._first_s < _BURST_S else 0.0
