"""Cheaply detects between two ticks that processes have just started.

/proc/loadavg gives the number of runnable tasks on the whole machine and the last PID allocated in our namespace. The
first alone rises with other containers, the second with every script; in a burst both rise. Source: proc_loadavg(5).
"""

import os
from typing import Final

BURST: Final = 3
"""The increase in processes that counts as a burst."""


class Bursts:
    """Compares each reading with the previous one. `fd` is an open /proc/loadavg, which the caller closes."""

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self._running, self._last_pid = self._read()

    def started(self) -> int:
        """How many processes that want to run have started since the last call. Raises OSError."""
        running, last_pid = self._running, self._last_pid
        self._running, self._last_pid = self._read()
        return max(0, min(self._running - running, abs(self._last_pid - last_pid)))

    def _read(self) -> tuple[int, int]:
        *_, tasks, last_pid = os.pread(self._fd, 128, 0).split()
        return int(tasks.partition(b"/")[0]), int(last_pid)
