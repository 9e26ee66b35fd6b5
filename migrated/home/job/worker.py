"""A job as the worker of a pool."""

from migrated.core.lock_use import LockUse
from migrated.core.page_runs import Run
from migrated.core.recovery.task_log import QueueTransfer
from migrated.home.job.originals import JobDeputies
from migrated.home.recovery.ledger import PointLedger


class JobAsWorker:
    """Implements `PoolWorker` of the resource interface; see there for its members."""

    def __init__(self, originals: JobDeputies, points: PointLedger) -> None:
        self._originals, self._points = originals, points
        self.lock_use: LockUse | None = None

    @property
    def shares_semaphores(self) -> bool:
        return self.lock_use is not None

    @property
    def inherited_pages(self) -> list[Run]:
        return self._originals.inherited

    def before_result(self) -> None:
        self._points.before_result()

    def log_transfer(self, transfer: QueueTransfer) -> None:
        self._points.log_transfer(transfer)
