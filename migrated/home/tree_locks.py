"""Holds the process locks of a tree's descendants, from before the tree is first frozen or tracked.

A process is in only one cgroup, and its written pages are tracked only once.  Freezing a descendant that another shim
is moving would take it out of that shim's freezer, and it would run on between its dump and the copy of its memory.
"""

import asyncio
import contextlib
import time
from collections.abc import Collection, Iterable
from pathlib import Path

from migrated.core.reasons.staying import Why
from migrated.deputy.process_lock import ProcessLock, ProcessLocked
from migrated.resources.interface.errors import CannotMove

_POLL_S = 0.02


class TreeLocks:
    """The locks for one attempt to move the tree of `root` out.  `away_dir` has a directory for each locked process."""

    def __init__(self, root: int, away_dir: Path) -> None:
        self._root = root
        self._away_dir = away_dir
        self._held: dict[int, ProcessLock] = {}

    def hold(self, pids: Iterable[int]) -> None:
        """Take the locks that are not held yet.  Raises CannotMove, OSError."""
        for pid in set(pids) - self._held.keys():
            try:
                self._held[pid] = ProcessLock.take(self._away_dir / str(pid), pid)
            except ProcessLocked:
                raise CannotMove(self._root, [Why.CHILD_AWAY(member=pid)]) from None

    async def hold_when_free(self, pids: Collection[int], timeout_s: float) -> None:
        """Like `hold`, but wait up to `timeout_s` for the locks that others hold."""
        deadline = time.monotonic() + timeout_s
        while time.monotonic() < deadline:
            with contextlib.suppress(CannotMove):
                return self.hold(pids)
            await asyncio.sleep(_POLL_S)
        return self.hold(pids)

    def hand_over(self, pid: int) -> ProcessLock:
        """The lock of a descendant, which the caller must release.  It must be held."""
        return self._held.pop(pid)

    def close(self) -> None:
        """Release the locks that were not handed over."""
        while self._held:
            self._held.popitem()[1].release()
