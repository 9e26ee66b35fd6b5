"""Keep timerfd timers running across a restore as they would have without a move.

CRIU arms each with the time that was left.  An interval timer that had expired and was not yet read has none left, and
would stay disarmed, whereas the kernel starts the next interval on the read.  CRIU also restores an absolute time only
to the second, and refuses clocks that count suspended time.
"""

from migrated.images.image import edit_files

TIMER_ABSTIME, TIMER_CANCEL_ON_SET = 1, 2
SAME_CLOCKS = {7: 1, 8: 0, 9: 1}
"""CLOCK_BOOTTIME and the alarm clocks -> the equivalent clock on a machine that is never suspended."""


def rearm_timerfds(images_dir: str) -> None:
    """Arm every timerfd in the images for its next expiry.  Raises ValueError, OSError."""
    with edit_files(images_dir, "tfd") as timers:
        for timer in timers:
            timer.clockid = SAME_CLOCKS.get(timer.clockid, timer.clockid)
            if timer.ticks and not (timer.vsec or timer.vnsec):
                timer.vsec, timer.vnsec = timer.isec, timer.insec
            if timer.settime_flags & TIMER_CANCEL_ON_SET and (timer.vsec or timer.vnsec):
                # Only an absolute timer can be cancelled.  CRIU adds just the whole seconds of the present time, so
                # with one second more it never fires early.
                timer.vsec += 1
            else:
                timer.settime_flags = 0
