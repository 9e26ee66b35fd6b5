"""The file locks of a placed job.  In a return it takes them over from the file server that all jobs share."""

from __future__ import annotations

import contextlib
from contextlib import AbstractContextManager

from migrated.core.reasons.returning import WhyNotBack
from migrated.deputy.taken_locks import TakenLock, copy_taken_locks
from migrated.resources.interface.errors import NotInPlace
from migrated.resources.interface.home_side import Move
from migrated.resources.interface.placer_side import PlacerSide
from migrated.resources.interface.return_side import Return, ReturnSide
from migrated.resources.locks.messages import InheritedInodes, Lockers
from migrated.resources.locks.return_side import ReturningLocks, captured_files
from migrated.wire.messages import Prepare


class PlacerLocks(PlacerSide):
    def describe(self, prepare: Prepare, move: Move) -> None:
        if inodes := [entry.inode for entry in self.home.tree.files]:
            prepare.add(InheritedInodes(inodes))

    def returning(self, back: Return) -> AbstractContextManager[ReturnSide]:
        return contextlib.closing(ReturningLocks(self.home, back, self._take(back)))

    def _take(self, back: Return) -> list[TakenLock]:
        page, server = back.source.shared_locks, back.source.file_server_pid
        section = back.captured.section(Lockers)
        if server is None or not section.lockers:
            return []  # a recovery point has no server, and no lock
        assert page is not None
        own_pids = dict(zip(section.lockers, section.own_pids, strict=False))  # a host of c3951ee9 sends none
        holders = {fd: own_pids.get(pid, self.home.pid) for fd, pid in page.holders().items() if pid in section.lockers}
        taken = copy_taken_locks(server, holders, captured_files(back))
        if taken is None:
            raise NotInPlace(self.home.pid, [WhyNotBack.UNKNOWN_LOCK()])
        return taken
