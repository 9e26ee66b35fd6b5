"""Tells from its usage reports that a placed job keeps several children busy.  Pure.

They share one host, whereas at home each could be placed or moved.
"""

from typing import Final

from migrated.wire.messages import UsageReport

_BUSY_S: Final = 0.02
"""A child is busy if it has used this much CPU time since the last report."""
_REPORTS_BETWEEN_TRIES: Final = 15


class WorkerWatch:
    """For one job."""

    def __init__(self) -> None:
        self._used_s: dict[int, float] = {}
        self._reports_with_workers = 0

    def asks_for_recall(self, report: UsageReport) -> bool:
        """True at the second successive report with workers.  After that rarely, since each attempt stops the job."""
        before, self._used_s = self._used_s, {pid: cpu_s for pid, (cpu_s, _) in report.members.items()}
        busy = sum(cpu_s - before.get(pid, 0.0) >= _BUSY_S for pid, cpu_s in self._used_s.items())
        self._reports_with_workers = self._reports_with_workers + 1 if busy > 1 else 0
        return self._reports_with_workers % _REPORTS_BETWEEN_TRIES == 2
