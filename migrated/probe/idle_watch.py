"""Knows when a job is idle, so that a shim can suspend the polls for what only a running thread can change.

The shim calls `check` at each renewal of the lease.  A job is idle from a check that finds that none of its threads has
run since the one before.  That ends when the kernel reports that one runs, when the shim calls `end`, or when a check
is overdue.  Each check also lets all polls run once, so a change that nothing reports is noticed late, but not lost.
"""

import asyncio
import contextlib
import logging
import os
from collections.abc import Callable, Iterable
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.linux.switch_events import switch_event
from migrated.probe.status import read_schedstat
from omprotocol import linux_calls
from omprotocol.rhythm import next_beat

_log = logging.getLogger(__name__)
_THREADS_MAX: Final = 64
"""Each takes two descriptors and two pages."""
_OVERDUE: Final = 1.5
"""In periods between two checks."""
Threads = Callable[[], Iterable[int]]


class IdleWatch:
    """One for each job in a shim.  Without calls of `check`, the job is never idle."""

    def __init__(self) -> None:
        self._run_times: dict[int, tuple[int, ...]] = {}
        self._events = contextlib.ExitStack()
        self._overdue: asyncio.TimerHandle | None = None
        self._waiters: list[asyncio.Future[None]] = []
        self._is_available = True

    @property
    def is_idle(self) -> bool:
        return self._overdue is not None

    def check(self, threads: Threads, every_s: float, *, parent: int = 0) -> None:
        """Call this every `every_s`.  `parent`: a process whose exit ends the idle state too."""
        if not self._is_available:
            return
        run_times = _run_times(threads)
        if run_times and run_times == self._run_times and (self.is_idle or self._open_events(threads, parent)):
            self._release()
            self._overdue = asyncio.get_running_loop().call_later(_OVERDUE * every_s, self.end)
        else:
            self.end()
            self._run_times = run_times

    def end(self) -> None:
        """Something has happened: poll at the full rate, for a whole period at least."""
        if self._run_times:
            self._run_times = {}
            self._events.close()
            self._release()

    def next_check(self) -> asyncio.Future[None]:
        """While the job is idle: a future that is done at the next check, or when it is idle no longer."""
        self._waiters.append(asyncio.get_running_loop().create_future())
        return self._waiters[-1]

    async def next_poll(self, every_s: float) -> None:
        """Sleep until the next beat of this period, or for as long as the job is idle, until the next check."""
        if self.is_idle:
            await self.next_check()
        if not self.is_idle:
            await next_beat(every_s)

    def _release(self) -> None:
        if self._overdue is not None:
            self._overdue.cancel()
        waiters, self._waiters, self._overdue = self._waiters, [], None
        for waiter in waiters:
            if not waiter.cancelled():
                waiter.set_result(None)

    def _open_events(self, threads: Threads, parent: int) -> bool:
        """Returns whether all are open, and no thread has run before that."""
        loop = asyncio.get_running_loop()
        try:
            descriptors = [self._events.enter_context(switch_event(tid)) for tid in self._run_times]
            if parent:
                descriptors.append(linux_calls.pidfd_open(parent))
                self._events.callback(os.close, descriptors[-1])
            for fd in descriptors:
                loop.add_reader(fd, self.end)
                self._events.callback(loop.remove_reader, fd)
        except ProcessLookupError:
            return False
        except OSError as error:
            self._is_available = False
            _log.info("shim.polls_while_idle", extra={"why": str(error)})
            return False
        return _run_times(threads) == self._run_times


def _run_times(threads: Threads) -> dict[int, tuple[int, ...]]:
    """Empty if there are too many threads, if one has just ended, or if the kernel does not count."""
    with contextlib.suppress(OSError, ProcessGone):
        if len(tids := list(threads())) <= _THREADS_MAX:
            found = {tid: read_schedstat(tid) for tid in tids}
            return found if all(map(any, found.values())) else {}
    return {}
