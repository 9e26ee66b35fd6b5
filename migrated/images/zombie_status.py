"""Preserve the exit statuses above 127 of zombies.

CRIU makes a restored zombie exit with only the lower seven bits of its status.  One that was killed sends itself the
signal instead, and the jail intercepts that call (resources/signals/guest_side.py).  So the images say that these
zombies were killed, and the handler of the call makes them exit with the full status.
Source: restore_one_zombie in CRIU's criu/cr-restore.c.
"""

import signal

from migrated.images.image import edit_core, read_first
from migrated.images.processes import core_path, tasks

_RESTORED_STATUS_MAX = 127
_SIGNAL_BITS = 0x7F


def mark_high_statuses(images_dir: str) -> set[int]:
    """Mark zombies with an exit status above 127 as killed by SIGKILL, and return their PIDs.

    Raises ValueError, OSError.
    """
    marked = set()
    for task in tasks(images_dir):
        with edit_core(core_path(images_dir, task.pid)) as core:
            if core.tc.exit_code >> 8 > _RESTORED_STATUS_MAX:  # a wait status; 0 for a live process
                core.tc.exit_code |= signal.SIGKILL
                marked.add(task.pid)
    return marked


def marked_status(images_dir: str, pid: int) -> int | None:
    """The exit status of `pid` if `mark_high_statuses` has marked it, else None.  Raises ValueError."""
    path = core_path(images_dir, pid)
    code = read_first(path).tc.exit_code if path.exists() else 0
    return code >> 8 & 0xFF if code >> 8 > _RESTORED_STATUS_MAX and code & _SIGNAL_BITS else None
