"""Make timers fire that expired during the dump.

CRIU reads the pending signals first, the memory next and the timers last, and time goes on for a frozen process.  A
timer that expires in between is in the image neither as a signal nor as an armed timer.  An interval timer would even
stay disarmed, because the kernel rearms it only when its signal is delivered.
"""

import signal

from migrated.images.image import edit_core
from migrated.images.messages import Entry
from migrated.images.processes import core_path, queued_signals, signal_number, tasks
from migrated.linux.procfs import status_fields
from migrated.probe.status import descendants

_ITIMER_SIGNALS = {"real": signal.SIGALRM, "virt": signal.SIGVTALRM, "prof": signal.SIGPROF}


def fire_lost_timers(images_dir: str, pid: int) -> None:
    """Make the timers that expired during the dump fire right after the restore.

    `pid`: the root of the dumped tree, still frozen.  Raises ValueError, OSError.
    """
    pending = dict(_pending_now(each) for each in (pid, *descendants(pid)))
    for task in tasks(images_dir):
        with edit_core(core_path(images_dir, task.pid)) as core:
            lost = pending.get(task.pid, set()) - set(map(signal_number, queued_signals(core)))
            _rearm(core.tc.timers, lost)


def _rearm(timers: Entry, lost: set[int]) -> None:
    for name, signo in _ITIMER_SIGNALS.items():
        timer = getattr(timers, name)
        if not timers.HasField(name) or timer.vsec or timer.vusec:
            continue
        if signo in lost:
            timer.vusec = 1
        else:  # its signal is in the image, and the kernel would have started the next interval
            timer.vsec, timer.vusec = timer.isec, timer.iusec
    for timer in timers.posix:
        if timer.si_signo in lost and not (timer.vsec or timer.vnsec):
            timer.vnsec = 1


def _pending_now(pid: int) -> tuple[int, set[int]]:
    """The PID of a process in its own namespace, and its pending signals."""
    status = status_fields(pid)
    own, masks = int(status["NSpid"].split()[-1]), int(status["SigPnd"], 16) | int(status["ShdPnd"], 16)
    return own, {signo for signo in range(1, 65) if masks >> (signo - 1) & 1}
