"""Timers behind descriptors (timerfd) go on after a restore as they would have without a move.

CRIU arms them with the time that was left.  None was left of an interval timer that had run out and was not yet read:
it would be off for good, while the kernel goes on with the next interval when it is read.  An absolute time is taken
up only to the second, and clocks that count suspended time are refused.  Works on images only.
Source of the numbers: CRIU's images/fdinfo.proto and timerfd.proto.
"""

from __future__ import annotations

from pathlib import Path

from migrated.images.codec import numbers_of, replace_bytes, rewrite, set_varints

TIMER_ABSTIME, TIMER_CANCEL_ON_SET = 1, 2
SAME_CLOCKS = {7: 1, 8: 0, 9: 1}
"""CLOCK_BOOTTIME and the clocks of alarms, and which clock stands for each on a machine that is never suspended."""
_FILE_TIMER = 12
_CLOCK, _TICKS, _FLAGS = 4, 5, 6
_V_SECONDS, _V_FRACTION, _I_SECONDS, _I_FRACTION = 7, 8, 9, 10


def keep_descriptors_ticking(images_dir: str) -> None:
    """Arm every timerfd of the images for its next time.  Raises ValueError, OSError."""
    rewrite(Path(images_dir) / "files.img", lambda entry: replace_bytes(entry, _FILE_TIMER, _ticking))


def _ticking(timer: bytes) -> bytes:
    values = numbers_of(timer)
    left = values.get(_V_SECONDS, 0), values.get(_V_FRACTION, 0)
    if not any(left) and values.get(_TICKS):
        left = values.get(_I_SECONDS, 0), values.get(_I_FRACTION, 0)
    flags = values.get(_FLAGS, 0)
    if flags & TIMER_CANCEL_ON_SET and any(left):
        # Only an absolute time can be cancelled: CRIU adds the full seconds of now, so one more is never too early.
        left = left[0] + 1, left[1]
    else:
        flags = 0
    clock = values.get(_CLOCK, 0)
    changed = {_CLOCK: SAME_CLOCKS.get(clock, clock), _FLAGS: flags, _V_SECONDS: left[0], _V_FRACTION: left[1]}
    return set_varints(timer, changed)
