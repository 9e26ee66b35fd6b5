"""Catches one exec as the catcher would.  Mark only a private copy of a program."""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

from migrated.catch.exec_events import ExecEvents, markable
from migrated.catch.stop_at_exec import leave_waiting, stopped_at_exec
from migrated.linux.poll import until_readable


class MarkedProgram:
    """The next exec of `program` waits for `catch`."""

    def __init__(self, program: Path) -> None:
        self._events, file = ExecEvents(), markable(str(program))
        assert file is not None
        self._events.mark([], [file])

    async def catch(self, wait_s: float) -> tuple[int, int]:
        """Make the process wait before its first instruction, and remove the mark.  Returns its PID and deadline."""
        try:
            await until_readable(self._events.fd)
            (event,) = self._events.read()
            with _on_one_processor(event.tid):
                self._events.allow(event)
                with stopped_at_exec(event.tid, lambda: None) as process:
                    return event.tid, leave_waiting(process, wait_s)
        finally:
            self._events.close()


@contextlib.contextmanager
def _on_one_processor(pid: int) -> Iterator[None]:
    """Win the race with the exec every time, however busy the machine is."""
    cpus = os.sched_getaffinity(0)
    for one in (0, pid):
        os.sched_setaffinity(one, {min(cpus)})
    os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    try:
        yield
    finally:
        os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))
        for one in (0, pid):
            os.sched_setaffinity(one, cpus)
