"""Waits until threads have stopped running."""

import asyncio
import contextlib
import re
import time
from collections.abc import Callable, Iterable

from migrated.core.errors import ProcessGone
from migrated.linux.procfs import read_proc
from migrated.probe.maps import read_threads
from migrated.probe.status import state_of

_ASLEEP_S, _ASLEEP_LOOK_S = 1.0, 0.001
_IDLE_LOOKS = 4
"""So many in a row must find no thread busy, since the threads are not all seen at the same moment."""
_FUSE_WAIT = re.compile(b"request_wait_answer|fuse_.*request")
"""The kernel function in which a thread waits for a FUSE server, or the caller into which it is inlined."""
_IMPOSED_WAIT = re.compile(b"^0$|freezer|get_signal|" + _FUSE_WAIT.pattern)
"""The kernel shows 0 for a thread that is still on a run queue, which it can be for a while after it has blocked.

Some builds inline the trap of the cgroup freezer into get_signal.
"""
_SHORTEST_PAUSE_S, _LONGEST_PAUSE_S = 0.002, 0.1


def until_asleep(pids: Iterable[int]) -> None:
    """Block, for at most a second, until /proc shows whether these frozen processes are stopped.

    A process that a tracer has just detached counts as frozen, but is shown as running until it is next scheduled.
    """
    deadline = time.monotonic() + _ASLEEP_S
    for pid in pids:
        while state_of(pid) == "R" and time.monotonic() < deadline:
            time.sleep(_ASLEEP_LOOK_S)


async def until_idle(pids: Callable[[], Iterable[int]]) -> None:
    """Return once no thread of the processes `pids` has been seen busy for some milliseconds."""
    looks, pause_s = 0, _SHORTEST_PAUSE_S
    while (looks := 0 if any(map(_has_busy_thread, pids())) else looks + 1) < _IDLE_LOOKS:
        pause_s = min(2 * pause_s, _LONGEST_PAUSE_S)
        await asyncio.sleep(_SHORTEST_PAUSE_S if looks else pause_s)


def _has_busy_thread(pid: int) -> bool:
    with contextlib.suppress(ProcessGone):
        return any(map(_is_busy, read_threads(pid)))
    return False


def _is_busy(tid: int) -> bool:
    """Whether the thread runs, or waits for a file, its tracer or a thaw.  No answer to its output ends those."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        state = state_of(tid)
        return state in "RDt" or (state == "S" and bool(_IMPOSED_WAIT.search(read_proc(tid, "wchan"))))
    return False
