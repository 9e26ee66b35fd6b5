"""Hands the locks taken while away over to the deputies in a return in place."""

from __future__ import annotations

from collections.abc import Sequence

from migrated.deputy.taken_locks import TakenLock, close_taken_locks
from migrated.images.open_files import DumpedFile
from migrated.inplace.shared_descriptions import with_first_holder
from migrated.resources.interface.home import Home
from migrated.resources.interface.return_side import ProcessReturn, Return, ReturnSide
from migrated.resources.locks.messages import WithoutFlock


class ReturningLocks(ReturnSide):
    """Takes ownership of the locks `taken`."""

    def __init__(self, home: Home, back: Return, taken: list[TakenLock]) -> None:
        super().__init__(home, back)
        self._taken = taken

    def match(self, tree: Sequence[ProcessReturn]) -> None:
        for process in tree:
            locks = (with_first_holder(one, process.inherited) for one in self._taken)
            process.locks += [one for one in locks if one.lock.pid == process.state.pid]

    def let_go(self) -> None:
        self.close()

    def close(self) -> None:
        """Close the shim's duplicates.  Idempotent."""
        taken, self._taken = self._taken, []
        close_taken_locks(taken)


def captured_files(back: Return) -> dict[int, list[DumpedFile]]:
    """The regular files that each returning process has open."""
    unlocked = set(back.captured.section(WithoutFlock).without_flock)
    return {
        state.pid: [
            DumpedFile(one.fd, one.link, one.twin, one.flags, one.inode, has_no_flock=(state.pid, one.fd) in unlocked)
            for one in state.files
            if one.kind == "file"
        ]
        for state in back.states
    }
