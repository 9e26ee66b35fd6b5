"""The file locks of a placed job.  Its deputy takes most record locks.

In a return, the job takes the other locks over from the file server that all jobs share.
"""

import contextlib
from collections.abc import Iterator

from migrated.core.reasons.returning import WhyNotBack
from migrated.core.recall import Cause
from migrated.deputy.taken_locks import TakenLock, copy_taken_locks
from migrated.resources.interface.errors import NotInPlace
from migrated.resources.interface.home import Home
from migrated.resources.interface.home_side import Move
from migrated.resources.interface.placed_home import JobStart, PlacerSide
from migrated.resources.interface.return_side import Return, ReturnSide
from migrated.resources.locks.deputy_locks import DeputyLocks
from migrated.resources.locks.lock_descriptors import LockDescriptors
from migrated.resources.locks.messages import InheritedInodes, Lockers
from migrated.resources.locks.return_side import ReturningLocks, captured_files
from migrated.wire.messages import Prepare
from migrated.wire.recall_messages import RecallWanted


class PlacerLocks(PlacerSide):
    def __init__(self, home: Home, placement: JobStart) -> None:
        super().__init__(home, placement)
        self._descriptors = LockDescriptors(home)
        self._pid_in_jail = 0
        """The root's, once its deputy takes locks."""
        home.recall_judges[Cause.RECORD_LOCK] = self

    async def allows(self, wanted: RecallWanted) -> bool:
        """Requests for a recall are judged only once the deputy exists."""
        if wanted.lock is None or self.home.session is None or not self._descriptors.provide(wanted):
            return False
        if not self._pid_in_jail:
            self._pid_in_jail = wanted.lock.pid_in_jail
            locks = DeputyLocks(self.home, self.home.session, self._descriptors)
            self.placement.lockers[self._pid_in_jail] = wanted.pid, locks.answer
        return True

    def recall_failed(self, wanted: RecallWanted) -> None:
        """The file server takes the lock."""

    @contextlib.contextmanager
    def holding(self) -> Iterator[None]:
        yield
        self._stop_serving()

    def _stop_serving(self) -> None:
        """The closes of a body that is being killed must not release the locks of the process at home."""
        self.placement.lockers.pop(self._pid_in_jail, None)

    def describe(self, prepare: Prepare, move: Move) -> None:
        if inodes := [entry.inode for entry in self.home.tree.files]:
            prepare.add(InheritedInodes(inodes))

    @contextlib.contextmanager
    def returning(self, back: Return) -> Iterator[ReturnSide]:
        self._descriptors.catch_up(back.states)
        with contextlib.closing(ReturningLocks(self.home, back, self._take(back))) as side:
            yield side
            if back.is_home:
                self._stop_serving()

    def _take(self, back: Return) -> list[TakenLock]:
        page, server = back.source.shared_locks, back.source.file_server_pid
        section = back.captured.section(Lockers)
        if server is None or not section.lockers:
            return []  # a recovery point has no server, and no lock
        assert page is not None
        own_pids = dict(zip(section.lockers, section.own_pids, strict=True))
        holders = {fd: own_pids.get(pid, self.home.pid) for fd, pid in page.holders().items() if pid in section.lockers}
        taken = copy_taken_locks(server, holders, captured_files(back))
        if taken is None:
            raise NotInPlace(self.home.pid, [WhyNotBack.UNKNOWN_LOCK()])
        return taken
