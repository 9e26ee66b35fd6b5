"""Estimates for how long the tasks in a pool's queue will last, from the rate at which the workers have taken them."""

from typing import NamedTuple

import msgspec

FILLING_CPU_S = 0.5
"""Until a worker has used so much CPU time, what the main process writes belongs to the pool's first tasks."""


class QueuedTasks(msgspec.Struct, frozen=True, gc=False):
    """The CPU time that each worker here needs yet for the tasks that its pool has been given."""

    left_s: float
    are_all: bool  # it got all its tasks at its start, so that no further ones are expected


class QueueReading(NamedTuple):
    """`written_bytes`: by the pool's main process, to any file.  `worker_cpu_s`: the most that a worker has used."""

    unread_bytes: int
    written_bytes: int
    worker_cpu_s: float


class PoolQueue:
    """Follows one queue.  Other writes of the main process count as tasks taken, and so only shorten the estimate."""

    def __init__(self, first: QueueReading) -> None:
        self._first = self._changed = first

    def estimate(self, reading: QueueReading) -> QueuedTasks | None:
        """Take a reading into account.  None until a task has been taken."""
        if reading.written_bytes != self._first.written_bytes and reading.worker_cpu_s < FILLING_CPU_S:
            self._first = self._changed = reading
        if (taken_bytes := self._taken_bytes(reading)) > self._taken_bytes(self._changed):
            self._changed = reading
        if taken_bytes <= 0:
            return None
        first, changed = self._first, self._changed
        # The tasks in progress are expected to take as long again.
        left_s = max(0.0, reading.worker_cpu_s - changed.worker_cpu_s)
        left_s += reading.unread_bytes * max(0.0, changed.worker_cpu_s - first.worker_cpu_s) / taken_bytes
        return QueuedTasks(left_s, first.worker_cpu_s < FILLING_CPU_S and reading.written_bytes == first.written_bytes)

    def _taken_bytes(self, reading: QueueReading) -> int:
        first = self._first
        return first.unread_bytes + reading.written_bytes - first.written_bytes - reading.unread_bytes
