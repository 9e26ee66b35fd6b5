"""Lets a delayed execve(2) finish, and stops the process before its first instruction.

The seize comes before the answer to the exec's event, so that the process cannot run.  But it needs a lock, which the
exec holds while it is delayed before Linux 6.8.  So another thread must answer if the seize blocks.  The seize then
races with the rest of the exec, and nearly always wins by real-time priority.  A process that wins runs at home.

An exec with a low priority can take long, so each process needs a thread of its own.  When that thread ends, the
kernel lets the program run, or tells the parent of its death.
"""

import contextlib
import time
from collections.abc import Callable, Iterator

from migrated.catch.tracing import PtraceStop, SeizedProcess
from migrated.catch.waiting import make_wait
from migrated.core.errors import ProcessGone
from migrated.core.reasons.placing import NotPlaced, StaysHome


@contextlib.contextmanager
def stopped_at_exec(pid: int, allow: Callable[[], None]) -> Iterator[SeizedProcess]:
    """Keep a process stopped after its exec for the block.  Blocks.  Raises StaysHome, also for an OSError.

    `allow` lets the exec go on.  The process must have one thread and no seccomp filter.
    """
    try:
        process = SeizedProcess(pid, stops_at_exec=True)
    except ProcessGone, OSError:
        raise StaysHome(NotPlaced.START_LATE()) from None
    finally:
        allow()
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
