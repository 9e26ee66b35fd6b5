"""How a process that is away uses the locks that it shares with processes at home, as a pool's worker does.  Pure."""

from __future__ import annotations

from typing import Final

import msgspec

_LONGEST_GAP_S: Final = 0.02
"""A holder that is silent for longer is computing, or waiting for a task.  It would hold the lock at home too."""


class LockUse(msgspec.Struct):
    """Totals since the process arrived on its present host.

    `turns`: how often it has taken and released a lock.  `held_s`: for how long it has held a lock while messages
    crossed the network.  `cpu_s`: its CPU time at its last call; None if the host does not say.
    """

    turns: int = 0
    held_s: float = 0.0
    cpu_s: float | None = None


class LockMeter:
    """Adds up `use` from the messages of the host."""

    def __init__(self) -> None:
        self.use = LockUse()
        self._held: set[int] = set()
        self._heard_s = 0.0

    def note_message(self, now_s: float) -> None:
        """A call on a semaphore, or a read or write of a pipe, has arrived."""
        if self._held:
            self.use.held_s += min(now_s - self._heard_s, _LONGEST_GAP_S)
        self._heard_s = now_s

    def note_taken(self, lock: int) -> None:
        """The process has taken the last unit of a semaphore."""
        self._held.add(lock)

    def note_released(self, lock: int) -> None:
        """The process has posted a semaphore."""
        if lock in self._held:
            self._held.remove(lock)
            self.use.turns += 1
