"""Whether processes outside a tree can use the offset of one of its open files while the tree runs.

An ancestor that only waits for the tree cannot.  A shell does that after `job < input`, and so do `time` and `timeout`.
"""

import contextlib
import os
from collections.abc import Collection, Iterable
from typing import Final

from migrated.core.syscall_table import numbers_of
from migrated.linux.procfs import status_fields
from migrated.probe.file_users import all_pids
from migrated.probe.relatives import is_outside
from migrated.probe.status import children_or_empty, read_profile, syscalls_of_threads
from migrated.ptrace.fd_state import is_same_open_file
from migrated.relay.needless_calls import catches_signals

_CHILD_WAITS: Final = frozenset(numbers_of("wait4 waitid"))
_WAITS: Final = _CHILD_WAITS.union(numbers_of("rt_sigsuspend rt_sigtimedwait"))


def is_contested(holders: Iterable[int], ancestors: Collection[int]) -> bool:
    """Whether any of the `holders` of an open file is other than a waiting ancestor."""
    return not all(pid in ancestors and _only_waits(pid, ancestors) for pid in holders)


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


def _only_waits(pid: int, ancestors: Collection[int]) -> bool:
    """`ancestors` include the tree's root.  A signal, or the end of another child, would let the process go on."""
    calls = [call for _, call in syscalls_of_threads(pid)]
    if len(calls) != 1 or calls[0].number not in _WAITS:
        return False
    if read_profile(pid).leaves_files_to_children:
        return True
    try:
        if calls[0].number not in _CHILD_WAITS or catches_signals(status_fields(pid)):
            return False
    except OSError:  # it has been killed
        return False
    children = set(children_or_empty(pid))
    return all(child in ancestors for child in children.intersection(calls[0].arguments[:2]) or children)
