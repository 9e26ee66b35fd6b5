"""Whether processes outside a tree can use the offset of one of its open files while the tree runs.

An ancestor that only waits for a child cannot.  A shell does that after `job < input`, and so do `time` and `timeout`.
"""

import contextlib
import os
from collections.abc import Collection, Iterable
from typing import Final

from migrated.core.syscall_table import numbers_of
from migrated.probe.file_users import all_pids
from migrated.probe.relatives import is_outside
from migrated.probe.status import syscalls_of_threads
from migrated.ptrace.fd_state import is_same_open_file

_WAITS: Final = frozenset(numbers_of("wait4 waitid rt_sigsuspend rt_sigtimedwait"))


def is_contested(holders: Iterable[int], ancestors: Collection[int]) -> bool:
    """Whether any of the `holders` of an open file is other than a waiting ancestor."""
    return not all(pid in ancestors and _only_waits(pid) for pid in holders)


def holders_in_session(pid: int, fd: int, ancestors: Collection[int]) -> Iterable[int]:
    """The processes outside the tree of `pid` that have its open file `fd`, as far as they are in its session.

    That is much cheaper than a search of all processes.  Raises OSError.
    """
    session = os.getsid(pid)
    for other in all_pids():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError):  # it has ended
            numbers = os.listdir(f"/proc/{other}/fd") if other in ancestors or os.getsid(other) == session else ()
            if any(is_same_open_file((pid, fd), (other, int(one))) for one in numbers) and is_outside(other, {pid}):
                yield other


def _only_waits(pid: int) -> bool:
    calls = [call for _, call in syscalls_of_threads(pid)]
    return len(calls) == 1 and calls[0].number in _WAITS
