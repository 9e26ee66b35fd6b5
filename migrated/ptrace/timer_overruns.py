"""Carries the overrun count of a periodic POSIX timer whose signal is pending and blocked.

Linux reports that count only when the signal is dequeued, and no call sets it.  But a timer that is armed for a time
in the past sends its signal at once, and counts the periods since then.  Source: timer_getoverrun(2).

The functions need prepared threads and 128 bytes of scratch memory, and raise OSError or ProcessGone.
"""

import contextlib
import struct
import time
from collections.abc import Iterator, Sequence
from typing import Final

from migrated.core.x86 import Call
from migrated.images.processes import signal_number
from migrated.ptrace.process_state import BodyState, Timer
from migrated.ptrace.scratch import scratch_in
from migrated.ptrace.tracee import InjectedCallFailed, Tracee
from omprotocol.timeouts import scaled

_INFO: Final = struct.Struct("=8xi4xii")  # si_code, si_timerid, si_overrun
_TIME: Final = struct.Struct("=qq")
_INFO_BYTES, _SI_TIMER, _TIMER_ABSTIME = 128, -2, 1
_EXPIRY_S: Final = scaled(1.0)


def carry_overruns(threads: Sequence[Tracee], state: BodyState) -> None:
    """Set `Timer.late_ns` for such signals in `state`.  The `threads`, whose state it is, keep them all in order."""
    main, periodic = threads[0], [one for one in state.timers if _is_periodic(one)]
    queues = [*zip(threads, state.threads, strict=True), (main, None)]
    numbers = {
        signal_number(info)
        for thread, own in queues
        for info in (own or state).pending
        if _sender(info, periodic) and thread.saved_mask >> signal_number(info) - 1 & 1
    }
    if not numbers:
        return
    with scratch_in(main) as scratch:
        taken = [list(_take(thread, numbers, periodic, scratch, is_shared=own is None)) for thread, own in queues]
        for (thread, own), infos in zip(queues, taken, strict=True):
            queue = (own or state).pending
            queue[:] = [*(info for info in queue if signal_number(info) not in numbers), *infos]
            for info in infos:
                queue_signal(thread, info, state.pid, own.tid if own else 0, periodic, scratch)


def queue_signal(thread: Tracee, info: bytes, pid: int, tid: int, timers: Sequence[Timer], scratch: int) -> None:
    """Have `thread` queue a signal for itself, or without `tid` the main thread for its process.

    The kernel accepts a siginfo with SI_USER or SI_TKILL only from its receiver.  A late timer sends its own signal.
    """
    if (timer := _sender(info, timers)) is None or not timer.late_ns:
        thread.write(scratch, info)
        receiver = (Call.RT_TGSIGQUEUEINFO, pid, tid) if tid else (Call.RT_SIGQUEUEINFO, pid)
        thread.call(*receiver, signal_number(info), scratch)
        return
    thread.call(Call.CLOCK_GETTIME, timer.clock, scratch)
    expiry_ns = max(1, _nanoseconds(thread.read(scratch, _TIME.size)) - timer.late_ns)
    thread.write(scratch, timer.setting[: _TIME.size] + _TIME.pack(*divmod(expiry_ns, 10**9)))
    thread.call(Call.TIMER_SETTIME, timer.number, _TIMER_ABSTIME, scratch, 0)
    until_s = time.monotonic() + _EXPIRY_S
    while not any(_sender(one, [timer]) for one in thread.pending(shared=not tid)):  # it takes an interrupt
        if time.monotonic() > until_s:
            raise TimeoutError(f"timer {timer.number} has not sent its signal")


def _take(
    thread: Tracee, numbers: set[int], periodic: Sequence[Timer], scratch: int, *, is_shared: bool
) -> Iterator[bytes]:
    """Dequeue the signals with these numbers.  Disarm each timer that has sent one, and note how long ago that was."""
    for signo in filter(numbers.__contains__, map(signal_number, thread.pending(shared=is_shared))):
        thread.write(scratch, struct.pack("=Q16x", 1 << signo - 1))  # signal set, zero timeout
        with contextlib.suppress(InjectedCallFailed):  # the kernel drops the signal of a timer that was disarmed
            thread.call(Call.RT_SIGTIMEDWAIT, scratch, scratch, scratch + 8, 8)
            if timer := _sender(info := thread.read(scratch, _INFO_BYTES), periodic):
                thread.write(scratch, bytes(2 * _TIME.size))
                thread.call(Call.TIMER_SETTIME, timer.number, 0, scratch, scratch)
                left_ns, periods = _nanoseconds(thread.read(scratch + 16, 16)), _INFO.unpack_from(info)[2] + 1
                timer.late_ns += max(1, periods * _nanoseconds(timer.setting) - left_ns)
            yield info


def _sender(info: bytes, timers: Sequence[Timer]) -> Timer | None:
    code, number, _ = _INFO.unpack_from(info)
    return next((timer for timer in timers if (code, number) == (_SI_TIMER, timer.number)), None)


def _is_periodic(timer: Timer) -> bool:
    """Whether it has a period, and has not been set anew since it last expired."""
    return 0 < _nanoseconds(timer.setting[_TIME.size :]) <= _nanoseconds(timer.setting)


def _nanoseconds(raw: bytes) -> int:
    """The value of the struct timespec with which `raw` begins."""
    seconds, rest = _TIME.unpack_from(raw)
    return int(seconds * 10**9 + rest)
