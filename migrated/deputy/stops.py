"""Keep a process that was stopped by a signal stopped after a move, without notifying its parent twice.

A process cannot be created in the stopped state, so it is stopped again after the restore, while it and its parent are
traced. Calls injected into the parent then consume the extra SIGCHLD, and the wait status if the parent had already
collected it. All threads passed to this module must be prepared. Source: "Group-stop" in ptrace(2), waitid(2).
"""

import contextlib
import os
import signal
import struct
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from migrated.core.stop_state import STOPS
from migrated.core.x86 import Call
from migrated.images.processes import signal_number
from migrated.linux.syscalls import queue_signal, user_siginfo
from migrated.ptrace.take_signal import take_signal
from migrated.ptrace.tracee import WAIT_ALL, InjectedCallFailed, Tracee

_SENDER = struct.Struct("=16xi")  # si_pid
_SI_QUEUE = -1


class BodyStop(NamedTuple):
    """The job-control state of a body.

    `signo`: the signal that stopped it, or 0 if it is running. `is_told`: its parent has collected the stop with
    wait(2). `is_followed`: if the deputy is stopped, that is only to mirror the body.
    """

    signo: int
    is_told: bool
    is_followed: bool


def repeat_sigcont(pid: int) -> None:
    """Send a SIGCONT of another process again.  Its sender is 0, since one from this shim is only for a deputy."""
    with contextlib.suppress(ProcessLookupError):
        queue_signal(pid, signal.SIGCONT, user_siginfo(signal.SIGCONT, _SI_QUEUE, 0, 0))


def stop_restored(threads: Sequence[Tracee], pid: int, parent: Tracee, *, is_told: bool) -> None:
    """Deliver the pending stop signal that CRIU queued for a restored process.

    `pid`: the PID as its parent sees it. Raises OSError, ProcessGone, TimeoutError.
    """
    if signo := next((signo for signo in map(signal_number, threads[0].pending(shared=True)) if signo in STOPS), 0):
        with _without_sigchld(parent):
            _stop(threads, signo)
        if is_told:
            _discard_wait_status(parent, pid, os.WSTOPPED)


def match_stop_state(threads: Sequence[Tracee], parent: Tracee | None, body: BodyStop) -> None:
    """Stop or continue a process restored in place to match its body, unless it has just been sent SIGCONT.

    `parent`: None if the parent stayed at home; it is then notified as of any other stop. Raises OSError, ProcessGone,
    TimeoutError.
    """
    main = threads[0]
    if body.signo or main.stop_signal:
        senders = [_SENDER.unpack_from(one)[0] for one in main.pending(True) if signal_number(one) == signal.SIGCONT]
        if senders and senders != [os.getpid()]:
            return
        must_notify = parent is not None and not body.is_told
        with _without_sigchld(parent):
            if main.stop_signal and (must_notify if body.signo else body.is_followed):
                os.kill(main.tid, signal.SIGCONT)
                take_signal(main, signal.SIGCONT)
            # A process stopped for terminal access retries the access, and may be in the foreground by now.
            retries_tty = body.signo in (signal.SIGTTIN, signal.SIGTTOU) and parent is None
            if body.signo and not main.stop_signal and not retries_tty:
                _stop(threads, body.signo)
    if parent is not None:  # discard the wait statuses left from the deputy mirroring its body's stops
        _discard_wait_status(parent, main.tid, os.WCONTINUED | (os.WSTOPPED if body.is_told else 0))


def _stop(threads: Sequence[Tracee], signo: int) -> None:
    threads[0].deliver_stop(signo)
    if not threads[0].stop_signal:  # only SIGSTOP stops a process in an orphaned group
        threads[0].deliver_stop(signal.SIGSTOP)
    for thread in threads[1:]:
        thread.call(Call.GETPID)  # the parent is notified once every thread has entered the group-stop


@contextlib.contextmanager
def _without_sigchld(parent: Tracee | None) -> Iterator[None]:
    """Discard the SIGCHLD that the block causes in `parent`. A SIGCHLD that was already pending stays."""
    has_none = parent is not None and signal.SIGCHLD not in map(signal_number, parent.pending(shared=True))
    yield
    if parent is not None and has_none:
        take_signal(parent, signal.SIGCHLD)


def _discard_wait_status(parent: Tracee, pid: int, which: int) -> None:
    with contextlib.suppress(InjectedCallFailed):  # it has been killed, or has another parent here
        parent.call(Call.WAITID, os.P_PID, pid, 0, which | os.WNOHANG | WAIT_ALL, 0)
