"""Finds out about a thread that is in the middle of opening a file.  Only reads /proc."""

import contextlib
import math
import os
import time
from collections.abc import Collection
from typing import Final, NamedTuple

from migrated.core.errors import ProcessGone
from migrated.core.syscall_table import numbers_of
from migrated.linux.process_title import PREFIX
from migrated.probe.file_users import descends_from
from migrated.probe.maps import read_status
from migrated.probe.status import foreign_tracer, read_syscall

_EXECS: Final = numbers_of("execve execveat")
_ASLEEP_WITHIN_S, _PAUSE_S = 1.0, 0.0005
"""The event can preempt the opener, which may then wait for several periods of a CPU quota."""


class WaitingOpener(NamedTuple):
    """`shims`: itself, its parent and its tracer; if it works for another tree, that tree's home shim is among them.

    `uid`: its effective user; None if that is not known.  `waits_until_s`: when it goes on in any case.
    """

    shims: frozenset[int] = frozenset()
    is_file_server: bool = False
    uid: int | None = None
    pid: int = 0
    tracer: int = 0
    waits_until_s: float = math.inf


def identify(tid: int, own: Collection[int]) -> WaitingOpener | None:
    """Describe the thread; None if it has ended, or is of a process in `own` or of a descendant.

    `tid` is 0 for a thread outside our PID namespace.
    """
    if not tid:
        return WaitingOpener()
    try:
        status = read_status(tid)
    except ProcessGone:
        return None
    pid, parent = int(status["Tgid"]), int(status["PPid"])
    if descends_from(pid, own):
        return None
    tracer, uid = foreign_tracer(pid, int(status["TracerPid"])), int(status["Uid"].split()[1])
    return WaitingOpener(frozenset({pid, parent, tracer}), status["Name"] == f"{PREFIX}files", uid, pid, tracer)


def opens_for_reading(tid: int) -> bool:
    """Whether the waiting thread certainly opens its file read-only.  Blocks until it has fallen asleep."""
    deadline = time.monotonic() + _ASLEEP_WITHIN_S
    with contextlib.suppress(OSError):
        while time.monotonic() < deadline:
            if not (call := read_syscall(tid)).is_running:
                if (flags := call.open_flags) is None:
                    return call.number in _EXECS
                return not flags & (os.O_ACCMODE | os.O_TRUNC)
            time.sleep(_PAUSE_S)
    return False
