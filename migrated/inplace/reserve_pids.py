"""Keeping others from the PIDs that a deputy is to fork with.

A process without privileges gets a chosen number only while the kernel's counter stands before that, and whoever forks
in this moment gets it instead, or the next ones, which are those of its siblings.  So the moment is made short, and all
other wanted numbers are held meanwhile.  Source: set_tid in clone(2), sched(7).
"""

from __future__ import annotations

import contextlib
import ctypes
import os
from collections.abc import Iterable, Iterator

from migrated.linux.libc import syscall_holding_gil
from migrated.ptrace.tracee import WAIT_ALL

_SYS_CLONE3 = 435
_SET_TID, _FIELDS = 8, 10  # of struct clone_args, which are words


class HeldPids:
    """Those of `pids` that are free, each held by a child of ours that has ended; `close` must follow."""

    def __init__(self, pids: Iterable[int]) -> None:
        self._held = {pid for pid in pids if _hold(pid)}

    def release(self, pid: int) -> None:
        """Make this one free again.  Blocks for a moment."""
        if pid in self._held:
            self._held.remove(pid)
            os.waitpid(pid, WAIT_ALL)

    def close(self) -> None:
        """Release all."""
        for pid in list(self._held):
            self.release(pid)


@contextlib.contextmanager
def hurried(tid: int) -> Iterator[None]:
    """The held thread does not wait for a processor meanwhile, where we may arrange that.  Raises OSError."""
    policy, parameters = os.sched_getscheduler(tid), os.sched_getparam(tid)
    with contextlib.suppress(PermissionError):  # then the moment is longer
        os.sched_setscheduler(tid, os.SCHED_FIFO | os.SCHED_RESET_ON_FORK, os.sched_param(1))
    try:
        yield
    finally:
        os.sched_setscheduler(tid, policy, parameters)


def _hold(pid: int) -> bool:
    wanted, arguments = ctypes.c_int(pid), (ctypes.c_uint64 * _FIELDS)()
    arguments[_SET_TID], arguments[_SET_TID + 1] = ctypes.addressof(wanted), 1
    child = syscall_holding_gil(ctypes.c_long(_SYS_CLONE3), arguments, ctypes.c_long(ctypes.sizeof(arguments)))
    if child == 0:
        os._exit(0)
    return bool(child == pid)
