"""The memory in which a shim and its file server share which jobs are logged, and the state of each log.

So neither wakes the other when a job starts or ends.  Each word has one writer.
"""

import mmap
from typing import Final

from migrated.core.reasons.undoing import NotUndone
from migrated.mfs.protocol.inode import Key
from migrated.mfs.protocol.job_slots import JOB_SLOTS

_REASONS: Final = tuple(NotUndone)
_EMPTY, _HAS_CHANGES, _INEXACT, _FIRST_REASON = range(4)
_STATE_BITS: Final = 8


class UndoJobTable:
    """Create it before the fork."""

    def __init__(self) -> None:
        words = memoryview(mmap.mmap(-1, 8 * (2 * JOB_SLOTS + 2))).cast("q")
        self._jobs, self._states, self._ends = words[:JOB_SLOTS], words[JOB_SLOTS:-2], words[-2:-1]
        self._used_slots = words[-1:]
        self._diagnostics = memoryview(mmap.mmap(-1, 8 * 2 * JOB_SLOTS)).cast("Q")

    def begin(self, job: int, diagnostics: Key | None = None) -> None:
        """In the shim: have the job's changes logged.  `diagnostics`: the standard error of a compiler."""
        at = 2 * (job % JOB_SLOTS)
        self._diagnostics[at], self._diagnostics[at + 1] = diagnostics or (0, 0)
        self._used_slots[0] = max(self._used_slots[0], job % JOB_SLOTS + 1)
        self._jobs[job % JOB_SLOTS] = job

    def end(self, job: int) -> None:
        """In the shim: have its log dropped.  Idempotent."""
        if self.has(job):
            self._jobs[job % JOB_SLOTS] = 0
            self._ends[0] += 1

    def has(self, job: int) -> bool:
        """Whether the job has begun and not ended."""
        return self._jobs[job % JOB_SLOTS] == job

    def diagnostics(self, job: int) -> Key | None:
        """What `begin` was given."""
        at = 2 * (job % JOB_SLOTS)
        return (self._diagnostics[at], self._diagnostics[at + 1]) if self._diagnostics[at + 1] else None

    def jobs(self) -> list[int]:
        """All of those."""
        return list(filter(None, self._jobs[: self._used_slots[0]]))

    @property
    def ends(self) -> int:
        """How many jobs have ended."""
        return self._ends[0]

    def has_changes(self, job: int) -> bool:
        """Whether the job may have changed a file since its point."""
        return self._state(job) != _EMPTY

    def is_inexact(self, job: int) -> bool:
        """Whether a rollback is known to affect other processes."""
        return self._state(job) == _INEXACT

    def why_void(self, job: int) -> NotUndone | None:
        """Why its changes cannot be undone, if that is known."""
        state = self._state(job)
        return _REASONS[state - _FIRST_REASON] if state >= _FIRST_REASON else None

    def set_empty(self, job: int) -> None:
        """In the server: the job has a new point."""
        self._set(job, _EMPTY)

    def set_changed(self, job: int) -> None:
        """In the server: the job is about to change a file."""
        if not self.has_changes(job):
            self._set(job, _HAS_CHANGES)

    def set_exact(self, job: int, *, is_exact: bool) -> None:
        """In the server."""
        if self._state(job) in (_HAS_CHANGES, _INEXACT):
            self._set(job, _HAS_CHANGES if is_exact else _INEXACT)

    def set_void(self, job: int, why: NotUndone) -> None:
        """In the server.  The first reason stays."""
        if self.why_void(job) is None:
            self._set(job, _FIRST_REASON + _REASONS.index(why))

    def _state(self, job: int) -> int:
        owner, state = divmod(self._states[job % JOB_SLOTS], 1 << _STATE_BITS)
        return state if owner == job else _EMPTY

    def _set(self, job: int, state: int) -> None:
        if self.has(job):  # otherwise the slot may be another job's
            self._states[job % JOB_SLOTS] = job << _STATE_BITS | state
