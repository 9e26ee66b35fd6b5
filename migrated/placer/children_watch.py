"""Decides from its usage reports when a placed job should come home for the sake of its children.  Pure."""

from __future__ import annotations

from typing import Final

from migrated.core.recall import Cause
from migrated.wire.messages import UsageReport

_BUSY_S: Final = 0.02
"""A child is busy if it has used this much CPU time since the last report."""
_REPORTS_BETWEEN_TRIES: Final = 15


class ChildrenWatch:
    """For one job, whose children have the range `pids`.

    Busy children would share one host, whereas at home each could be placed or moved.  A child beyond the range may
    have a PID that is in use at home or in another job.
    """

    def __init__(self, pids: range) -> None:
        self._pids = pids
        self._used_s: dict[int, float] = {}
        self._had_workers = False
        self._reports_to_skip = 0

    def cause_of_recall(self, report: UsageReport) -> Cause | None:
        """Take the next report.  After a cause it gives none for a while, since each failed recall stops the job."""
        before, self._used_s = self._used_s, {pid: cpu_s for pid, (cpu_s, _) in report.members.items()}
        has_workers = sum(cpu_s - before.get(pid, 0.0) >= _BUSY_S for pid, cpu_s in self._used_s.items()) > 1
        keeps_workers, self._had_workers = has_workers and self._had_workers, has_workers
        self._reports_to_skip = max(0, self._reports_to_skip - 1)
        if self._reports_to_skip or not (keeps_workers or any(pid not in self._pids for pid in self._used_s)):
            return None
        self._reports_to_skip = _REPORTS_BETWEEN_TRIES
        return Cause.WORKERS if keeps_workers else Cause.MANY_CHILDREN
