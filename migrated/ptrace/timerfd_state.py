"""Read the settings of a body's timerfds, and apply them to the timerfds of the original process.

The original's timerfds kept running at home while the body read and set its own copies.
"""

import re
import struct
import time
from collections.abc import Mapping

from migrated.core.x86 import Call
from migrated.images.timerfd import TIMER_CANCEL_ON_SET
from migrated.ptrace.process_state import TimerDescriptor
from migrated.ptrace.tracee import Tracee

_NS = 10**9
_SET_TICKS = 0x40085400  # TFD_IOC_SET_TICKS


def read_timer_descriptor(info: Mapping[str, str]) -> TimerDescriptor | None:
    """Parse the fields of /proc/PID/fdinfo/N; None if the descriptor is not a timerfd."""
    if "it_interval" not in info:
        return None
    left_ns, interval_ns = _nanoseconds(info["it_value"]), _nanoseconds(info["it_interval"])
    ticks = int(info["ticks"])
    # An expired periodic timer shows no time left until it is read. Setting 0 would disarm it, so use the interval.
    return TimerDescriptor(ticks, int(info["settime flags"], 8), left_ns or (interval_ns if ticks else 0), interval_ns)


def set_timer_descriptor(main: Tracee, fd: int, timer: TimerDescriptor, scratch: int) -> None:
    """Give the process's timerfd `fd` the state `timer`. Raises OSError."""
    flags, left_ns = 0, timer.left_ns
    if timer.flags & TIMER_CANCEL_ON_SET and left_ns:
        flags, left_ns = timer.flags, left_ns + time.time_ns()
    main.write(scratch, struct.pack("4Q", *divmod(timer.interval_ns, _NS), *divmod(left_ns, _NS)))
    main.call(Call.TIMERFD_SETTIME, fd, flags, scratch, 0)
    if timer.ticks:
        main.write(scratch, struct.pack("Q", timer.ticks))
        main.call(Call.IOCTL, fd, _SET_TICKS, scratch)


def _nanoseconds(pair: str) -> int:
    """Convert the text "(seconds, nanoseconds)" to nanoseconds."""
    seconds, rest = re.findall(r"\d+", pair)
    return int(seconds) * _NS + int(rest)
