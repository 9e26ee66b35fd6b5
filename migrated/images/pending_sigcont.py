"""Take pending SIGCONTs out of the images, so that they can be sent once the restore is complete.

The restored process would send the signal to itself while CRIU traces it.  That stops it for a moment, and CRIU aborts
the restore.
"""

import signal
import struct

from migrated.images.image import edit_core, images_of
from migrated.images.processes import tasks

_SIGCONT = struct.pack("=i", signal.SIGCONT)  # si_signo, with which a siginfo begins


def take_pending_sigcont(images_dir: str) -> dict[int, bytes]:
    """Remove pending SIGCONTs from the images, and return their siginfo by PID.  Raises ValueError, OSError."""
    taken: dict[int, bytes] = {}
    processes = {tid: task.pid for task in tasks(images_dir) for tid in task.threads}
    for path in images_of(images_dir, "core-"):
        tid = int(path.stem.removeprefix("core-"))
        pid = processes.get(tid, tid)  # the thread ids listed for a zombie are arbitrary
        with edit_core(path) as core:
            for queue in (core.tc.signals_s.signals, core.thread_core.signals_p.signals):
                for entry in [entry for entry in queue if entry.siginfo.startswith(_SIGCONT)]:
                    taken[pid] = entry.siginfo
                    queue.remove(entry)
    return taken
