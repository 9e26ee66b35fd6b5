"""Detects whether threads have run since the last poll.  A thread that has not run is still in the same wait.

Reads /proc/PID/task/TID/schedstat, which never blocks.
Source of the format: Documentation/scheduler/sched-stats.rst.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Iterable

from migrated.probe.status import is_computing, read_schedstat, state_of

_ASLEEP_S, _ASLEEP_LOOK_S = 1.0, 0.001


class Activity:
    """Remembers each thread's run time from one poll to the next."""

    def __init__(self) -> None:
        self._ran: dict[str, tuple[int, ...]] = {}

    def may_have_blocked(self, pids: Iterable[int]) -> bool:
        """Whether a thread of these processes may have entered a new wait since the previous call."""
        before, self._ran = self._ran, {}
        for pid in pids:
            if not is_computing(pid):
                with contextlib.suppress(OSError):  # it has ended
                    self._ran |= {thread: _time_run(pid, thread) for thread in os.listdir(f"/proc/{pid}/task")}
        return any(not time_run or before.get(thread) != time_run for thread, time_run in self._ran.items())


def _time_run(pid: int, thread: str) -> tuple[int, ...]:
    """The thread's schedstat counters; empty if the kernel does not provide them."""
    with contextlib.suppress(OSError):
        counts = read_schedstat(f"{pid}/task/{thread}")
        return counts if any(counts) else ()
    return ()


def until_asleep(pids: Iterable[int]) -> None:
    """Block, for at most a second, until /proc shows whether these frozen processes are stopped.

    A process that a tracer has just detached counts as frozen, but is shown as running until it is next scheduled.
    """
    deadline = time.monotonic() + _ASLEEP_S
    for pid in pids:
        while state_of(pid) == "R" and time.monotonic() < deadline:
            time.sleep(_ASLEEP_LOOK_S)
