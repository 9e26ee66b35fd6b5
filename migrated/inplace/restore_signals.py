"""Queues a body's pending signals in its deputy, and takes them out again if the restore in place is aborted.

The body still has them then, so the deputy must not forward them.  It must forward all that it has got from others.
"""

import contextlib
import signal
import struct
from collections.abc import Sequence
from typing import Final

from migrated.core.stop_state import is_superseded
from migrated.core.x86 import Call
from migrated.deputy.channel import unread_signals
from migrated.deputy.create import Deputy
from migrated.images.processes import signal_number
from migrated.probe.maps import own_id, read_status
from migrated.ptrace.process_state import BodyState, Timer
from migrated.ptrace.timer_overruns import queue_signal
from migrated.ptrace.tracee import InjectedCallFailed, Tracee

_FIRST_REAL_TIME: Final = 32
_SI_TIMER, _SI_KERNEL = -2, 0x80
_OF_INTERVAL_TIMERS: Final = (signal.SIGALRM, signal.SIGVTALRM, signal.SIGPROF)
_FIELDS: Final = slice(32)
"""The part of a siginfo that tells two signals apart."""


class RestoredSignals:
    """For the prepared `threads` of one deputy, the main thread first.  The methods raise OSError or ProcessGone."""

    def __init__(self, threads: Sequence[Tracee], deputy: Deputy) -> None:
        self._threads, self._main, self._deputy = threads, threads[0], deputy
        self._pid = own_id(read_status(deputy.pid), "NSpid")
        self._queued: list[bytes] = []
        """The body's."""
        self._taken: list[bytes] = []
        """The signals of others that are out of the kernel's queue for the moment, the oldest first."""

    def queue(self, state: BodyState) -> None:
        """Queue the signals of `state`, then those that the deputy has read and not forwarded, and then newer ones."""
        self._taken += unread_signals(self._deputy.pid, self._deputy)
        newer = self._main.pending(shared=True)
        numbers, older = set(map(signal_number, newer)), set(map(signal_number, (*state.pending, *self._taken)))
        for info in newer:
            if signal_number(info) in older and signal_number(info) >= _FIRST_REAL_TIME:  # it would overtake them
                self._dequeue(info)
                self._taken.append(info)
        for info in state.pending:
            if not is_superseded(signal_number(info), numbers):
                self._enqueue(info, state.timers)
                self._queued.append(info[_FIELDS])
        self._taken = [info for info in self._taken if not is_superseded(signal_number(info), numbers)]
        self._give_back()
        threads = {tracee.tid: tracee for tracee in self._threads}
        for thread in state.threads:
            for info in thread.pending:
                queue_signal(threads[thread.tid], info, self._pid, thread.tid, state.timers, self._deputy.stack)
                self._queued.append(info[_FIELDS])

    def withdraw(self) -> None:
        """Undo a complete or partial `queue`, and discard the signals of the timers, which must be disarmed.

        `become_deputy` discards those of the other threads.
        """
        pending = [*self._main.pending(shared=False), *self._main.pending(shared=True)]
        numbers = {signal_number(info) for info in pending if info[_FIELDS] in self._queued or _is_of_timer(info)}
        for info in (one for one in pending if signal_number(one) in numbers - {signal.SIGSTOP, signal.SIGKILL}):
            self._dequeue(info)
            if info[_FIELDS] in self._queued:
                self._queued.remove(info[_FIELDS])
            elif not _is_of_timer(info):
                self._taken.append(info)
        self._give_back()

    def _give_back(self) -> None:
        while self._taken:
            self._enqueue(self._taken[0])
            del self._taken[0]

    def _enqueue(self, info: bytes, timers: Sequence[Timer] = ()) -> None:
        queue_signal(self._main, info, self._pid, 0, timers, self._deputy.stack)

    def _dequeue(self, info: bytes) -> None:
        scratch = self._deputy.stack
        self._main.write(scratch, struct.pack("=Q16x", 1 << signal_number(info) - 1))  # signal set, zero timeout
        with contextlib.suppress(InjectedCallFailed):  # the kernel drops the signal of a timer that has been disarmed
            self._main.call(Call.RT_SIGTIMEDWAIT, scratch, 0, scratch + 8, 8)


def _is_of_timer(info: bytes) -> bool:
    signo, code = struct.unpack_from("=i4xi", info)
    return bool(code == _SI_TIMER or (code == _SI_KERNEL and signo in _OF_INTERVAL_TIMERS))
