"""Lets a delayed execve(2) finish, and stops the process before its first instruction.

The seize must follow the answer, because it needs a lock that the exec may hold while it is delayed.  That is a race,
which a caller with real-time priority nearly always wins.  A process that wins it just runs at home.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable

from migrated.catch.exec_events import ExecEvent, ExecEvents
from migrated.catch.tracing import PtraceStop, Traced
from migrated.catch.waiting import make_wait
from migrated.core.errors import ProcessGone
from migrated.core.reasons.placing import NotPlaced, StaysHome


class StoppingExec:
    """One process between the answer and its wait.  The constructor answers `event`, and raises StaysHome.

    It blocks while the kernel replaces the process's memory.  The process must have one thread and no seccomp filter.
    """

    def __init__(self, events: ExecEvents, event: ExecEvent) -> None:
        Traced.listen_for_stops()
        events.answer(event)
        try:
            self._traced = Traced(event.tid)
            self._stop: asyncio.Future[PtraceStop] = self._traced.stop()
        except (ProcessGone, OSError):
            raise StaysHome(NotPlaced.START_LATE()) from None
        finally:
            os.close(event.fd)

    async def make_wait(self, wait_s: float, check: Callable[[], None]) -> int:
        """Leave the process waiting, and return its deadline.  The time that its exec takes is not part of `wait_s`.

        Raises StaysHome, as `check` may once the process has stopped.  It then runs its program.
        """
        try:
            stop = await self._stop
            try:
                if stop.arriving or stop.stopped_by:
                    raise StaysHome(NotPlaced.START_SIGNAL_PENDING())
                check()
                deadline_ns = time.monotonic_ns() + int(wait_s * 1e9)
                if not make_wait(self._traced, deadline_ns):
                    raise StaysHome(NotPlaced.START_LATE())
                return deadline_ns
            finally:
                self._traced.detach(stop.arriving)
        except ProcessGone:
            raise StaysHome(NotPlaced.START_ENDED()) from None
        except OSError as error:
            raise StaysHome(NotPlaced.START_UNREADABLE(error=str(error.strerror))) from None
