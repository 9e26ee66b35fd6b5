"""Lets a delayed execve(2) finish, and stops the process before its first instruction.

The seize must follow the answer, because it needs a lock that the exec may hold while it is delayed.  That is a race,
which a caller with real-time priority nearly always wins.  A process that wins it just runs at home.

The seize then blocks until the exec has released that lock, which takes long if the process has a low priority.  So
each process needs a thread of its own.  When that thread ends, the kernel lets the program run, or tells the parent
of its death.
"""

import contextlib
import os
import time
from collections.abc import Iterator

from migrated.catch.exec_events import ExecEvent, ExecEvents
from migrated.catch.tracing import PtraceStop, SeizedProcess
from migrated.catch.waiting import make_wait
from migrated.core.errors import ProcessGone
from migrated.core.reasons.placing import NotPlaced, StaysHome


@contextlib.contextmanager
def stopped_at_exec(events: ExecEvents, event: ExecEvent) -> Iterator[SeizedProcess]:
    """Answer `event`, and keep its process stopped for the block.  Blocks.  Raises StaysHome, also for an OSError.

    The process must have one thread and no seccomp filter.
    """
    try:
        events.answer(event)
        process = SeizedProcess(event.tid, stops_at_exec=True)
    except ProcessGone, OSError:
        raise StaysHome(NotPlaced.START_LATE()) from None
    finally:
        os.close(event.fd)
    try:
        stop = _stop(process)
        try:
            if stop.arriving or stop.stopped_by:
                raise StaysHome(NotPlaced.START_SIGNAL_PENDING())
            yield process
        finally:
            process.detach(stop.arriving)
    except ProcessGone:
        raise StaysHome(NotPlaced.START_ENDED()) from None
    except OSError as error:
        raise StaysHome(NotPlaced.START_UNREADABLE(error=str(error.strerror))) from None


def _stop(process: SeizedProcess) -> PtraceStop:
    """The stop inside execve(2) keeps the process from running if this thread is late with its interrupt."""
    process.interrupt()
    if not (stop := process.wait_for_stop()).is_exec:
        return stop
    process.interrupt()  # every stop cancels the last one
    process.resume()
    return process.wait_for_stop()


def leave_waiting(process: SeizedProcess, wait_s: float) -> int:
    """Inside `stopped_at_exec`: have the process wait after the block.  Returns its deadline.  Raises StaysHome."""
    deadline_ns = time.monotonic_ns() + int(wait_s * 1e9)
    if not make_wait(process, deadline_ns):
        raise StaysHome(NotPlaced.START_LATE())
    return deadline_ns
