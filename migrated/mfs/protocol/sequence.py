"""How far the connection for files has got with what a shim's messages must not overtake.

Two counters in memory that a shim shares with the process that it forks for files: bytes written ahead at the guest
(written_ahead), questions for news at home (news_order).
"""

from __future__ import annotations

import contextlib
import math
import mmap
import os


class Counts:
    """The two counters."""

    def __init__(self) -> None:
        self._counts = memoryview(mmap.mmap(-1, mmap.PAGESIZE)).cast("Q")

    @property
    def begun(self) -> int:
        """So far."""
        return self._counts[0]

    @property
    def done(self) -> int:
        """What the other node has dealt with of that."""
        return self._counts[1]

    @property
    def behind(self) -> int:
        """What it has yet to deal with."""
        return self._counts[0] - self._counts[1]

    def begins(self, count: int) -> None:
        """So much more; before anybody can know of it."""
        self._counts[0] += count

    def is_done(self, count: int) -> None:
        """So much since the beginning."""
        self._counts[1] = count


class Order(Counts):
    """Made before that fork.  `patience_s`: how long a message waits at most.

    `changed`: a descriptor that is readable when more may be done, and at its end when nobody has `tell` any more.
    """

    def __init__(self, patience_s: float = math.inf) -> None:
        super().__init__()
        self.patience_s = patience_s
        self.changed, self.tell = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)

    def look(self) -> None:
        """A message is about to be sent: bring `begun` up to date, where that is not always so."""

    def is_done(self, count: int) -> None:
        """As in Counts, and whoever waits for `changed` wakes."""
        super().is_done(count)
        with contextlib.suppress(BlockingIOError, BrokenPipeError):  # enough is said, or nobody listens any more
            os.write(self.tell, b"d")
