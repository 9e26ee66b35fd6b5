"""When a job gets its next recovery point.  Pure; all times are seconds on one clock of home.

After a point that took t, the next waits t / `share`.  The wait doubles with each point that fails or is voided at
once.
"""

from typing import Final

from migrated.core.recovery.terms import RecoveryTerms

_FIXED_S: Final = 0.06
_BYTES_PER_S: Final = 100e6
_FAILURES_COUNTED: Final = 10
_LOG_SHARE, _LEAST_BUSY = 0.1, 0.2


def expected_cost_s(rss_bytes: int) -> float:
    """A guess at how long a job's first point from its host takes."""
    return _FIXED_S + rss_bytes / _BYTES_PER_S


class PointSchedule:
    """Spaces the points of one job so that they take at most `terms.share` of its time."""

    def __init__(self, terms: RecoveryTerms, now_s: float, cost_s: float) -> None:
        """The job has just arrived on a host, and a point is expected to take `cost_s`."""
        self._terms = terms
        self._cost_s = cost_s
        self._allowed_s = now_s + cost_s / terms.share
        self._quiet_since_s = self._holds_from_s = now_s
        self._postponed_s = now_s
        self._failures = 0
        self._arrived_s: float | None = now_s
        """None once a point has been taken."""

    def is_due(self, now_s: float, point_s: float | None, *, is_wanted: bool) -> bool:
        """Whether to take a point now.

        `point_s`: when the valid point was taken; None if there is none.  `is_wanted`: output is held, or a log is
        filling up.  A job without a point must first be quiet for as long as one takes, or it would void that too.
        """
        if not self.is_allowed(now_s):
            return False
        if point_s is None:
            return now_s - self._quiet_since_s >= self._cost_s
        return is_wanted or now_s - point_s >= self._terms.interval_s

    @property
    def cost_s(self) -> float:
        """How long a point is expected to take."""
        return self._cost_s

    def is_allowed(self, at_s: float) -> bool:
        """Whether a point could be due at this time."""
        return at_s >= max(self._allowed_s, self._postponed_s)

    def is_due_for_log(self, held_s: float, busy: float) -> bool:
        """Whether to take a point beyond the share, since writes to a common log have been held for this long.

        `busy`: the processors that the job uses.  One that mostly waits loses little while it is stopped.
        """
        is_cheap = self._cost_s * min(max(busy, _LEAST_BUSY), 1.0) <= _LOG_SHARE * self._terms.hold_s
        return held_s >= self._terms.hold_s and not self._failures and is_cheap

    def postpone(self, until_s: float) -> None:
        """Take no point before this time.  It replaces that of an earlier call."""
        self._postponed_s = until_s

    def expect(self, cost_s: float) -> None:
        """The job has grown since its arrival.  Its first point comes as if it had arrived with that size."""
        if self._arrived_s is not None and cost_s > self._cost_s:
            self._cost_s = cost_s
            self._allowed_s = max(self._allowed_s, self._arrived_s + cost_s / self._terms.share)

    def may_hold(self, now_s: float) -> bool:
        """Whether output may be held now."""
        return now_s >= self._holds_from_s and self._terms.hold_s > 0

    def note_effect(self, now_s: float) -> None:
        """The job has done something that voids a point."""
        self._quiet_since_s = now_s

    def note_point(self, now_s: float, cost_s: float) -> None:
        """A point that took `cost_s` is complete."""
        self._cost_s, self._arrived_s = cost_s, None
        self._allowed_s = now_s + cost_s / self._terms.share

    def note_end(self, now_s: float, valid_s: float) -> None:
        """A point is replaced or void after `valid_s`.  If it did not outlast its cost, it counts as a failure."""
        if valid_s < self._cost_s:
            self.note_failure(now_s, self._cost_s)
        else:
            self._failures = 0

    def note_failure(self, now_s: float, cost_s: float) -> None:
        """An attempt that took `cost_s` gave no point.  Each failure in a row doubles the wait, up to the interval."""
        wait_s = max(cost_s, _FIXED_S) / self._terms.share
        self._allowed_s = now_s + max(wait_s, min(wait_s * 2**self._failures, self._terms.interval_s))
        self._failures = min(self._failures + 1, _FAILURES_COUNTED)

    def note_answer(self, now_s: float, held_s: float) -> None:
        """Output that was held for `held_s` has been answered, so that the job may have lost this time."""
        self._holds_from_s = now_s + held_s / self._terms.share
