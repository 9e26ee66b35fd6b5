"""Exit statuses above 127 of processes that have ended, and for whom nobody has waited yet.

CRIU has the copy of such a process exit with no more than the lower seven bits of its status.  The copy of one that was
killed sends itself the signal instead, though, and a jail hears of that call (`heard_calls`).  So the images say that
these were killed, and who hears them sees to it that they exit as they should.
Source: restore_one_zombie in criu/cr-restore.c; images/core.proto.
"""

from __future__ import annotations

import signal
from pathlib import Path

from migrated.images.codec import fields, numbers_of, read_entries, replace_bytes, rewrite_core, set_varints, tasks

_TOLD_MAX = 127
_TASK, _EXIT_CODE = 3, 2
_SIGNAL_BITS = 0x7F


def call_instead(images_dir: str) -> set[int]:
    """Have the copies with such a status send themselves SIGKILL; returns their PIDs.  Raises ValueError for an image
    that is cut short, OSError.
    """
    calling = set()
    for task in tasks(images_dir):
        path = _core(images_dir, task.pid)
        if _exit_code(path) >> 8 > _TOLD_MAX:
            rewrite_core(path, lambda core: replace_bytes(core, _TASK, _killed))
            calling.add(task.pid)
    return calling


def _killed(task: bytes) -> bytes:
    return set_varints(task, {_EXIT_CODE: numbers_of(task)[_EXIT_CODE] | signal.SIGKILL})


def status_of_caller(images_dir: str, pid: int) -> int | None:
    """The status with which the copy of `pid`, which signals itself, is to exit; None: it is none of these.  Raises
    ValueError.
    """
    path = _core(images_dir, pid)
    code = _exit_code(path) if path.exists() else 0
    return code >> 8 & 0xFF if code >> 8 > _TOLD_MAX and code & _SIGNAL_BITS else None


def _core(images_dir: str, pid: int) -> Path:
    return Path(images_dir, f"core-{pid}.img")


def _exit_code(core: Path) -> int:
    """The wait status of a process that has ended; 0 for others."""
    for number, _, value in fields(read_entries(str(core))[0]):
        if number == _TASK and isinstance(value, bytes):
            return numbers_of(value).get(_EXIT_CODE, 0)
    return 0
