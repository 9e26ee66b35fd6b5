"""Chooses the ids that a tree's new children and threads get on its host, so that they can have the same at home.

A jail assigns ids from a counter of its own.  Home keeps that counter in a range that is free at home, far from home's
own counter, and *claimed* by no other tree.  Each usage report tells where the counter is.  Home then claims the ids
that follow, more of them if the tree uses many, or sends the counter on to another range.  `reserve_pids.py` guards the
ids that the tree already has.

A claim is a lock on the bytes with these numbers in one file of the node, so it ends with its shim.  If all free ranges
are claimed, trees share one.
"""

import contextlib
import fcntl
import os
import random
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from migrated.core.file_locks import NONE, OFD_SETLK, TO_THE_END, WRITE, to_kernel
from migrated.inplace.reserve_pids import AHEAD, read_counter
from migrated.linux.fork_with_pid import DEFAULT_PID_MAX

STEP: Final = 128
"""Ranges begin at multiples of this, and are at least as wide."""
FEW_IDS: Final = 16
"""The same for a tree that is known to have few children.  Some 1500 such ranges exist, and 190 of the others."""
_FIRST_ID: Final = 4 * STEP
_WIDEST: Final = 4096
_REPORTS_AHEAD: Final = 4
"""A claim lasts for so many reports, if the tree goes on using ids at the same rate."""
_CLEARANCE: Final = 2 * AHEAD
"""An id must last for two reports before home reserves it."""


class IdClaim:
    """The claim of one tree.  The methods block for some milliseconds at most, and raise OSError."""

    def __init__(self, run_dir: Path) -> None:
        self._path = run_dir / "ids.lock"
        self._fd = -1
        self._range = range(0)
        self._width = STEP

    def begin(self, width: int) -> range:
        """Claim a range for a new jail, with ids that are valid on any host.  Empty if none is free."""
        last, pid_max = read_counter()
        limit, self._width = min(pid_max, DEFAULT_PID_MAX), width
        self._range = self._choose(int(last + limit * random.uniform(0.35, 0.65)), width, limit)
        return self._range

    def follow(self, last: int, living: Iterable[int]) -> range:
        """The jail has assigned the id `last`.  Returns the range with which it should go on; empty for no change.

        The claim is given up for all earlier ids but those in `living`.
        """
        first, (last_at_home, pid_max) = last + 1, read_counter()
        used = min(max(0, first - self._range.start), _WIDEST)
        width = min(max(self._width // 2, _REPORTS_AHEAD * used), _WIDEST)
        upcoming = range(first, max(first + width, min(first + self._width, self._range.stop)))
        chosen = range(0)
        if not (self._is_clear(upcoming, last_at_home, pid_max) and self._lock(upcoming)):
            limit = pid_max if first > DEFAULT_PID_MAX else min(pid_max, DEFAULT_PID_MAX)
            # Go on upwards like the kernel, so that no id is used again soon.
            chosen = self._choose(first, max(width, self._width), limit) or self._choose(first, STEP, limit)
        self._range = chosen or upcoming
        self._keep_only([self._range, *(range(one, one + 1) for one in living)])
        return chosen

    def is_in_use(self, number: int) -> bool:
        """Whether a process, thread, group or session at home has this id.  /proc shows only the first two."""
        try:
            fcntl.fcntl(self._file(), fcntl.F_SETOWN, number)  # has no other effect on a regular file
        except ProcessLookupError:
            return False
        return True

    def close(self) -> None:
        """Give up the claim.  Idempotent."""
        if self._fd >= 0:
            self._keep_only([])  # a child may have the descriptor too
            os.close(self._fd)
            self._fd = -1

    def _choose(self, near: int, width: int, limit: int) -> range:
        counter = read_counter()
        for ids in _ranges_after(near, width, limit):
            if self._lock(ids):  # first, since it is cheaper
                if self._is_clear(ids, *counter):
                    return ids
                self._set(NONE, ids.start, ids.stop - 1)
        return next((ids for ids in _ranges_after(near, width, limit) if self._is_clear(ids, *counter)), range(0))

    def _is_clear(self, ids: range, last: int, pid_max: int) -> bool:
        is_near = last in ids or (ids.start - last - 1) % pid_max < min(_CLEARANCE, pid_max // 4)
        return ids.start >= _FIRST_ID and ids.stop <= pid_max and not is_near and not any(map(self.is_in_use, ids))

    def _keep_only(self, kept: list[range]) -> None:
        end = 0
        for ids in sorted(kept, key=lambda one: one.start):
            if ids.start > end:
                self._set(NONE, end, ids.start - 1)
            self._lock(ids)
            end = max(end, ids.stop)
        self._set(NONE, end, TO_THE_END)

    def _lock(self, ids: range) -> bool:
        with contextlib.suppress(BlockingIOError):
            self._set(WRITE, ids.start, ids.stop - 1)
            return True
        return False

    def _set(self, kind: int, first: int, last: int) -> None:
        fcntl.fcntl(self._file(), OFD_SETLK, to_kernel(kind, first, last))

    def _file(self) -> int:
        if self._fd < 0:
            self._fd = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        return self._fd


def _ranges_after(number: int, width: int, limit: int) -> Iterator[range]:
    unit = min(width, STEP)
    for step in range(1, DEFAULT_PID_MAX // unit + 1):
        start = (number // unit + step) % (limit // unit) * unit
        if start + width <= limit:
            yield range(start, start + width)
