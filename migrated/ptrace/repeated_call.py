"""Has one thread of a running process start its system call over, without the program noticing."""

import contextlib
from collections.abc import Callable

from migrated.core.descriptor_uses import EXECS
from migrated.core.errors import ProcessGone
from migrated.probe.status import syscalls_of_threads
from migrated.ptrace.freezer import is_freezing
from migrated.ptrace.seize import release_all
from migrated.ptrace.short_transfers import repair_threads
from migrated.ptrace.tracee import Tracee


def repeat_call(tid: int, interrupt: Callable[[], None]) -> bool:
    """`interrupt` ends the call with ERESTARTNOINTR or EINTR.  Returns whether it was called.

    A thread that has another tracer, or is being frozen, is left alone.  So is a process in execve(2), which has the
    lock that ptrace needs.  Blocks until the thread has left the call.  Raises OSError, TimeoutError.
    """
    try:
        if is_freezing(tid) or any(call.number in EXECS for _, call in syscalls_of_threads(tid)):
            return False
        tracee = Tracee(tid)
    except ProcessGone, PermissionError:
        return False
    try:
        with contextlib.suppress(ProcessGone):
            try:
                tracee.interrupt()
            finally:
                interrupt()
            tracee.wait_stopped()
            repair_threads(tid, [tracee])
    finally:
        release_all([tracee])
    return True
