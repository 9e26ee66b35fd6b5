"""Progress counters that keep a shim's messages from overtaking MFS traffic.

They are in memory that a shim shares with the MFS process it forks. On the host they count write-behind bytes (see
write_behind), and at home flushes of invalidations (see invalidation_order).
"""

import contextlib
import mmap
import os


class Counts:
    """Two shared counters: work begun and work completed."""

    def __init__(self) -> None:
        self._counts = memoryview(mmap.mmap(-1, mmap.PAGESIZE)).cast("Q")

    @property
    def begun(self) -> int:
        """The total amount of work begun."""
        return self._counts[0]

    @property
    def done(self) -> int:
        """The amount of work that the other node has completed."""
        return self._counts[1]

    @property
    def behind(self) -> int:
        """The amount of work that is begun but not completed."""
        return self._counts[0] - self._counts[1]

    def begins(self, count: int) -> None:
        """Add `count` to the work begun. Call this before any process can observe that work."""
        self._counts[0] += count

    def is_done(self, count: int) -> None:
        """Set the total amount of completed work."""
        self._counts[1] = count


class Order(Counts):
    """Counters whose progress a shim can wait for. Create them before forking the MFS process.

    `changed` is a pipe that becomes readable on progress, and reaches EOF when all copies of its write end `tell` are
    closed.
    """

    ends_with_link = False
    """Whether the outstanding work no longer matters once the link is closed. A guest's writes still do."""

    def __init__(self) -> None:
        super().__init__()
        self.changed, self.tell = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)

    def poll(self) -> None:
        """Hook called before a message is sent, for subclasses that update `begun` on demand."""

    def announce(self) -> None:
        """Like `poll`, and before it, for a message that a program can observe."""

    def is_done(self, count: int) -> None:
        """Set the total amount of completed work, and wake the reader of `changed`."""
        super().is_done(count)
        with contextlib.suppress(BlockingIOError, BrokenPipeError):  # the pipe is full, or has no reader
            os.write(self.tell, b"d")
