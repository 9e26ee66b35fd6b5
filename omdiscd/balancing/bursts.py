"""Noticing between two ticks that many processes have just been started, for the price of one small read.

/proc/loadavg tells how many tasks want to run, on the whole machine, and the PID given out last, in our namespace.  The
first alone rises with other containers, the second with every script: a burst is both.  Source: proc_loadavg(5).
"""

from __future__ import annotations

import os
from typing import Final

BURST: Final = 3
"""So many more processes."""


class Bursts:
    """Compares each look with the one before.  `fd`: /proc/loadavg, which stays the caller's."""

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self._running, self._last_pid = self._read()

    def has_begun(self) -> bool:
        """Whether there was one since this was asked last.  Raises OSError."""
        running, last_pid = self._running, self._last_pid
        self._running, self._last_pid = self._read()
        return min(self._running - running, abs(self._last_pid - last_pid)) >= BURST

    def _read(self) -> tuple[int, int]:
        *_, tasks, last_pid = os.pread(self._fd, 128, 0).split()
        return int(tasks.partition(b"/")[0]), int(last_pid)
