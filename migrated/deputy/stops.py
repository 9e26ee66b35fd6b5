"""A process that is stopped by a signal is so at its next place, too, and its parent hears of that only once.

No kernel can be given a stopped process: it is stopped again there.  That is done while it and its parent are held, and
the parent is made to take back the SIGCHLD, and the report that it had already.  All threads given here are prepared.
Source: "Group-stop" in ptrace(2), waitid(2).
"""

from __future__ import annotations

import contextlib
import os
import signal
import struct
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from migrated.core.x86 import Call
from migrated.deputy.pending_signals import STOPS
from migrated.images.codec import signal_number
from migrated.ptrace.tracee import WAIT_ALL, InjectedCallFailed, Tracee

_SENDER = struct.Struct("=16xi")  # si_pid


class Stop(NamedTuple):
    """How a body stands.  `signo`: what has stopped it, 0 when it runs; `is_told`: its parent has waited for that;
    `is_followed`: if its deputy is stopped, then for the body's sake.
    """

    signo: int
    is_told: bool
    is_followed: bool


def stop_copy(threads: Sequence[Tracee], pid: int, parent: Tracee, *, is_told: bool) -> None:
    """Have a restored process take the signal by which CRIU stops it.  `pid`: as its parent knows it.

    Raises OSError, ProcessGone, TimeoutError.
    """
    if signo := next((signo for signo in map(signal_number, threads[0].pending(shared=True)) if signo in STOPS), 0):
        with _unheard(parent):
            _stop(threads, signo)
        if is_told:
            _take_report(parent, pid, os.WSTOPPED)


def follow_stop(threads: Sequence[Tracee], parent: Tracee | None, body: Stop) -> None:
    """Have a refilled process stand as its body does, unless somebody has just let it go on.  `parent`: None when that
    has stayed at home, and hears of it as of any stop.  Raises OSError, ProcessGone, TimeoutError.
    """
    main = threads[0]
    if body.signo or main.stop_signal:
        senders = [_SENDER.unpack_from(one)[0] for one in main.pending(True) if signal_number(one) == signal.SIGCONT]
        if senders and senders != [os.getpid()]:
            return
        is_news = parent is not None and not body.is_told
        with _unheard(parent):
            if main.stop_signal and (is_news if body.signo else body.is_followed):
                os.kill(main.tid, signal.SIGCONT)
                _take_signal(main, signal.SIGCONT)
            # Who wants the terminal asks for it again, and may have it by now.
            asks_again = body.signo in (signal.SIGTTIN, signal.SIGTTOU) and parent is None
            if body.signo and not main.stop_signal and not asks_again:
                _stop(threads, body.signo)
    if parent is not None:  # the deputy has stopped and gone on with its body, and nobody has waited for that here
        _take_report(parent, main.tid, os.WCONTINUED | (os.WSTOPPED if body.is_told else 0))


def _stop(threads: Sequence[Tracee], signo: int) -> None:
    threads[0].obey(signo)
    if not threads[0].stop_signal:  # in an orphaned group only this one stops
        threads[0].obey(signal.SIGSTOP)
    for thread in threads[1:]:
        thread.call(Call.GETPID)  # the parent is told when the last of them has noticed


@contextlib.contextmanager
def _unheard(parent: Tracee | None) -> Iterator[None]:
    """A SIGCHLD that waits for it already stays, and no second one is queued."""
    has_none = parent is not None and signal.SIGCHLD not in map(signal_number, parent.pending(shared=True))
    yield
    if parent is not None and has_none:
        _take_signal(parent, signal.SIGCHLD)


def _take_signal(thread: Tracee, signo: int) -> None:
    """Take it out if it waits.  The top of the stack is borrowed for that."""
    assert thread.saved is not None
    wanted = struct.pack("3Q", 1 << (signo - 1), 0, 0)  # the set, and no time to wait
    at = thread.saved.rsp - len(wanted)
    kept = thread.read(at, len(wanted))
    thread.write(at, wanted)
    try:
        with contextlib.suppress(InjectedCallFailed):  # there is none
            thread.call(Call.RT_SIGTIMEDWAIT, at, 0, at + 8, 8)
    finally:
        thread.write(at, kept)


def _take_report(parent: Tracee, pid: int, which: int) -> None:
    with contextlib.suppress(InjectedCallFailed):  # it has been killed, or is another's child here
        parent.call(Call.WAITID, os.P_PID, pid, 0, which | os.WNOHANG | WAIT_ALL, 0)
