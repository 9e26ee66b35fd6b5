"""The one measure by which a move is given up: it has made no progress for STALL_S.

A fixed deadline cannot tell a hang from a large process, a busy node or a slow link.  Nor can CPU time, which a process
also uses when it polls or spins.  So progress is data that a helper has read, written or faulted in, or that has come
from the other node.  See docs/dev/commit-protocol.md.
"""

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator, Callable, Collection, Iterable
from typing import Final

from migrated.core.x86 import PAGE_BYTES
from migrated.linux.procfs import read_proc, read_stat_line
from migrated.probe.status import descendants
from omprotocol.timeouts import scaled

STALL_S: Final = scaled(20)
Gauge = Callable[[], object]
"""Returns another value whenever there has been progress."""
_LOOK_S: Final = 1.0
_STEP_BYTES: Final = 64 << 10
"""Less is no progress.  Helpers that only wait and answer polls stay far below this in STALL_S."""


class Stalled(TimeoutError):
    """A step of a move has made no progress."""

    def __init__(self, limit_s: float) -> None:
        super().__init__(f"no progress for {limit_s:g} s")


@contextlib.asynccontextmanager
async def unless_stalled(*gauges: Gauge, limit_s: float = STALL_S) -> AsyncIterator[None]:
    """Like `asyncio.timeout`, but raises Stalled, and counts from the last change of a gauge.

    No gauge is read in the first second.  Time in which the event loop is blocked does not count.
    """
    loop, look_s = asyncio.get_running_loop(), min(_LOOK_S, limit_s / 4)
    timer: asyncio.TimerHandle

    def look(before: list[object], still_s: float, due_s: float) -> None:
        nonlocal timer
        still_s += look_s + min(loop.time() - due_s, look_s)
        if (seen := [gauge() for gauge in gauges]) != before:
            still_s = 0.0
        if still_s >= limit_s:
            limit.reschedule(loop.time())
        else:
            timer = loop.call_later(look_s, look, seen, still_s, loop.time() + look_s)

    try:
        async with asyncio.timeout(None) as limit:
            timer = loop.call_later(look_s, look, [], 0.0, loop.time() + look_s)
            try:
                yield
            finally:
                timer.cancel()
    except TimeoutError:
        if limit.expired():
            raise Stalled(limit_s) from None
        raise


class HelperWork:
    """A Gauge of the data that some processes or threads handle.  `tasks` returns their paths below /proc."""

    def __init__(self, tasks: Callable[[], Iterable[int | str]]) -> None:
        self._tasks = tasks
        self._marked: dict[int | str, int] = {}
        self._steps = 0

    def __call__(self) -> int:
        handled = {task: _handled_bytes(task) for task in self._tasks()}
        if sum(max(0, count - self._marked.get(task, 0)) for task, count in handled.items()) >= _STEP_BYTES:
            self._marked, self._steps = handled, self._steps + 1
        return self._steps


def own_helpers(job: Collection[int]) -> list[int]:
    """The descendants of this process, without the processes of `job`."""
    return [pid for pid in descendants(os.getpid()) if pid not in job]


def own_threads() -> list[str]:
    """The threads of this process, without the main one, which reads /proc all the time."""
    return [f"self/task/{tid}" for tid in os.listdir("/proc/self/task") if int(tid) != os.getpid()]


def _handled_bytes(task: int | str) -> int:
    """What the task has read, written and faulted in.  A kernel without I/O accounting shows only the last."""
    count = 0
    with contextlib.suppress(OSError):  # or it has ended
        stat = read_stat_line(task)
        count = PAGE_BYTES * (stat.minflt + stat.majflt)
        _, read, _, written, *_ = read_proc(task, "io").split()
        count += int(read) + int(written)
    return count
