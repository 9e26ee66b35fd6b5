"""Keeps a periodic look at a job within a share of a processor, however many threads or descriptors the job has."""

import time
from collections.abc import Callable


class PollBudget:
    """`pause_s`: the pause that the last look calls for, so that the looks take `share` of a processor."""

    def __init__(self, share: float = 0.02) -> None:
        self._share = share
        self.pause_s = 0.0

    def look[Result](self, read: Callable[[], Result]) -> Result:
        """Call `read`, and set `pause_s` from the CPU time that it takes."""
        began_s = time.thread_time()
        result = read()
        self.pause_s = (time.thread_time() - began_s) / self._share
        return result
