"""The thread in which a tick reads what grows with the descriptors or mappings of this node.

A tick waits for its readings only briefly.  That is enough on most nodes.  Otherwise the daemon's loop goes on, and a
later tick finds the results.
"""

import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from typing import Any, Final

from migrated.probe.shared_readings import SharedReadings

WAIT_CPU_S: Final = 0.03
"""How long one tick waits for all its readings.  It is CPU time, so that a busy node decides as an idle one does."""
WAIT_S: Final = 1.0
"""The same by the clock, for a reading that blocks."""


class ReaderThread:
    """Runs readings in order.  Those that are started with the same `now` are of one tick, and share what they read."""

    def __init__(self) -> None:
        self._thread = ThreadPoolExecutor(1, "readings")
        self._now: float | None = None
        self._shared = SharedReadings()
        self._last: Future[Any] | None = None
        self._left_cpu_s = self._deadline_s = 0.0

    def is_behind(self, now: float) -> bool:
        """Whether the readings of an earlier tick are still going on."""
        return now != self._now and self._last is not None and not self._last.done()

    def start[Result](self, now: float, read: Callable[[], Result]) -> Future[Result]:
        """Start a reading, and wait for it while the tick has time left."""
        if now != self._now:
            wait_s = 0.0 if self.is_behind(now) else WAIT_S
            self._now, self._shared = now, SharedReadings()
            self._left_cpu_s, self._deadline_s = WAIT_CPU_S, time.monotonic() + wait_s
        until_cpu_s = time.process_time() + self._left_cpu_s
        future = self._last = self._thread.submit(self._shared.run, read)
        while not future.done():
            if (left_s := min(until_cpu_s - time.process_time(), self._deadline_s - time.monotonic())) <= 0:
                break
            wait([future], left_s)
        self._left_cpu_s = until_cpu_s - time.process_time()
        return future
