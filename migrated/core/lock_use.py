"""How a process that is away uses the locks that it shares with processes at home, as a pool's worker does.  Pure."""

from typing import Final

import msgspec

_LONGEST_GAP_S: Final = 0.02
"""A holder that is silent for longer is computing, or waiting for a task.  It would hold the lock at home too."""
_SLOW_GETS: Final = 2
"""With a declared queue too, the `get` in which a worker has left home takes its steps one by one."""


class LockUse(msgspec.Struct):
    """Totals since the process arrived on its present host.

    `turns`: how often it has taken and released a lock.  `held_s`: for how long it has held a lock while messages
    crossed the network.  `cpu_s`: its CPU time at its last call; None if the host does not say.
    `has_slow_queue`: it reads a shared pipe under a lock, and has declared no queue.
    """

    turns: int = 0
    held_s: float = 0.0
    cpu_s: float | None = None
    has_slow_queue: bool = False


class LockMeter:
    """Adds up `use` from the messages of the host."""

    def __init__(self) -> None:
        self.use = LockUse()
        self._held: set[int] = set()
        self._heard_s = 0.0
        self._gets = 0
        self._is_reading = self._has_declared = False

    def note_message(self, now_s: float) -> None:
        """A call on a semaphore, or a read or write of a pipe, has arrived."""
        if self._held:
            self.use.held_s += min(now_s - self._heard_s, _LONGEST_GAP_S)
        self._heard_s = now_s

    def note_read(self) -> None:
        """The process has asked for data of a pipe that it shares with other readers."""
        self._is_reading = bool(self._held)

    def note_declared(self) -> None:
        """The process has asked home for a whole `get` or `put`."""
        self._has_declared, self.use.has_slow_queue = True, False

    def note_taken(self, lock: int) -> None:
        """The process has taken the last unit of a semaphore."""
        self._held.add(lock)

    def note_released(self, lock: int) -> None:
        """The process has posted a semaphore."""
        if lock in self._held:
            self._held.remove(lock)
            self.use.turns += 1
            self._gets += self._is_reading
            self._is_reading = False
            self.use.has_slow_queue = self._gets >= _SLOW_GETS and not self._has_declared
