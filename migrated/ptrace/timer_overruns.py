"""Carries the overrun count of a periodic POSIX timer whose signal is pending and blocked.

Linux reports that count only when the signal is dequeued, and no call sets it.  But a timer that is armed for a time
in the past sends its signal at once, and counts the periods since then.  Source: timer_getoverrun(2).
"""

import contextlib
import struct
from collections.abc import Mapping, Sequence
from typing import Final

from migrated.core.x86 import Call
from migrated.images.processes import signal_number
from migrated.ptrace.posix_timers import arm_timers, nanoseconds
from migrated.ptrace.process_state import BodyState, Timer
from migrated.ptrace.scratch import scratch_in
from migrated.ptrace.tracee import InjectedCallFailed, Tracee

_INFO: Final = struct.Struct("=8xi4xii")  # si_code, si_timerid, si_overrun
_SI_TIMER: Final = -2


def carry_overruns(threads: Sequence[Tracee], state: BodyState) -> None:
    """Replace such signals in `state` by `Timer.late_ns`.  Raises OSError, ProcessGone.

    The prepared `threads`, whose state it is, get them again from their timers.
    """
    periodic = {
        one.number: one for one in state.timers if 0 < nanoseconds(one.setting[16:]) <= nanoseconds(one.setting)
    }
    queues = [*zip(threads, (one.pending for one in state.threads), strict=True), (threads[0], state.pending)]
    of_timers: set[int] = set()
    of_others: set[int] = set()
    for thread, queue in queues:
        for info in queue:
            (code, number, _), signo = _INFO.unpack_from(info), signal_number(info)
            is_late = code == _SI_TIMER and number in periodic and thread.saved_mask >> signo - 1 & 1
            (of_timers if is_late else of_others).add(signo)
    if numbers := of_timers - of_others:  # other signals of the same number would change their turn
        with scratch_in(threads[0]) as scratch:
            for thread, queue in queues:
                for signo in numbers.intersection(map(signal_number, queue)):
                    _take_signals(thread, signo, periodic, scratch)
                queue[:] = [info for info in queue if signal_number(info) not in numbers]
            arm_timers(threads[0], [timer for timer in state.timers if timer.late_ns], scratch)


def _take_signals(thread: Tracee, signo: int, periodic: Mapping[int, Timer], scratch: int) -> None:
    """Disarm each timer that has sent this signal, and note how long ago that was."""
    zeros, result = scratch + 8, scratch + 64
    thread.write(scratch, struct.pack("=Q32x", 1 << signo - 1))
    with contextlib.suppress(InjectedCallFailed):  # none is left
        while thread.call(Call.RT_SIGTIMEDWAIT, scratch, result, zeros, 8):
            code, number, overruns = _INFO.unpack(thread.read(result, _INFO.size))
            if code != _SI_TIMER or number not in periodic:  # it has only just arrived
                thread.call(Call.RT_SIGQUEUEINFO, thread.call(Call.GETPID), signo, result)
                return
            thread.call(Call.TIMER_SETTIME, number, 0, zeros, result)
            timer, left_ns = periodic[number], nanoseconds(thread.read(result + 16, 16))
            timer.late_ns += max(1, (overruns + 1) * nanoseconds(timer.setting) - left_ns)
