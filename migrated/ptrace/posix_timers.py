"""Read the POSIX timers of a body, and arm them at home under the same IDs.

A deputy keeps its timers, disarmed, because before Linux 6.15 a deleted ID cannot be reused: timer_create(2) only
counts up. Every function needs a prepared thread and 128 bytes of scratch memory, and raises OSError or ProcessGone.
"""

import errno
import struct
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from migrated.core.errors import ProcessGone
from migrated.core.x86 import Call
from migrated.linux import kernel_features
from migrated.linux.kernel_features import PR_TIMER_CREATE_RESTORE_IDS, Feature
from migrated.probe.maps import own_id, read_status, read_timers
from migrated.ptrace.process_state import Timer
from migrated.ptrace.tracee import Tracee

_SIGEV_NAMES: Final = {"signal": 0, "none": 1, "thread": 2}
_SIGEV_THREAD_ID: Final = 4
_EVENT_BYTES, _SETTING_BYTES = 64, 32
SKIPPED_IDS_MAX: Final = 4096


def capture_timers(main: Tracee, scratch: int) -> list[Timer]:
    """The timers of the process, each with the time it has left."""
    timers = []
    for timer in _unarmed_timers(main.tid):
        main.call(Call.TIMER_GETTIME, timer.number, scratch)
        timers.append(replace(timer, setting=main.read(scratch, _SETTING_BYTES)))
    return timers


def restore_timers(main: Tracee, wanted: Sequence[Timer], scratch: int) -> None:
    """Delete, create and arm timers until the process has exactly those in `wanted`."""
    missing = {timer.number: replace(timer, setting=b"", late_ns=0) for timer in wanted}
    for timer in _unarmed_timers(main.tid):
        if missing.get(timer.number) == timer:
            del missing[timer.number]
        else:
            main.call(Call.TIMER_DELETE, timer.number)
    if missing:
        _create_all(main, [missing[number] for number in sorted(missing)], scratch)
    for timer in wanted:
        if not timer.late_ns:  # that is armed when its signal has its turn
            main.write(scratch, timer.setting)
            main.call(Call.TIMER_SETTIME, timer.number, 0, scratch, 0)


def _unarmed_timers(pid: int) -> list[Timer]:
    """Return the timers that /proc/PID/timers lists, with empty settings."""
    timers = []
    for entry in read_timers(pid):
        signo, _, value = entry["signal"].partition("/")
        how, _, target = entry["notify"].partition("/")
        kind, _, number = target.partition(".")
        notify, tid = _SIGEV_NAMES.get(how, 0), 0
        if kind == "tid":
            notify, tid = _SIGEV_THREAD_ID, _own_tid(int(number))
        timers.append(Timer(int(entry["ID"]), int(entry["ClockID"]), notify, int(signo), int(value, 16), tid, b""))
    return timers


def _own_tid(tid: int) -> int:
    """Translate a thread ID into the process's PID namespace; 0 if the timer has outlived the thread."""
    try:
        return own_id(read_status(tid), "NSpid")
    except ProcessGone:
        return 0


def _create_all(main: Tracee, timers: Sequence[Timer], scratch: int) -> None:
    """Create `timers`, which must be sorted by ID."""
    chooses_ids = kernel_features.has(Feature.TIMER_RESTORE_IDS)
    if chooses_ids:
        main.call(Call.PRCTL, PR_TIMER_CREATE_RESTORE_IDS, 1)
    try:
        for timer in timers:
            _create(main, timer, scratch)
    finally:
        if chooses_ids:
            main.call(Call.PRCTL, PR_TIMER_CREATE_RESTORE_IDS, 0)


def _create(main: Tracee, timer: Timer, scratch: int) -> None:
    """Create a timer with its old ID. If the kernel picks IDs, create and delete timers until it reaches that ID."""
    event = struct.pack("Qiii", timer.value, timer.signo, timer.notify, timer.tid).ljust(_EVENT_BYTES, b"\0")
    for _ in range(SKIPPED_IDS_MAX):
        main.write(scratch, event + struct.pack("i", timer.number))
        main.call(Call.TIMER_CREATE, timer.clock, scratch, scratch + _EVENT_BYTES)
        (number,) = struct.unpack("i", main.read(scratch + _EVENT_BYTES, 4))
        if number == timer.number:
            return
        main.call(Call.TIMER_DELETE, number)
        if number > timer.number:
            break
    raise OSError(errno.EEXIST, f"this kernel cannot give a new timer the id {timer.number}")
