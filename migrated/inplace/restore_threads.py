"""Give a deputy the same threads as its body, with the same thread IDs, during a restore in place."""

import contextlib
import os
import time
from collections.abc import Callable
from contextvars import ContextVar

from migrated.core.errors import InPlaceRestoreFailed, ProcessGone
from migrated.core.reasons.returning import WhyNotBack
from migrated.core.x86 import ALL_SIGNALS, Call
from migrated.inplace.id_counter import ATTEMPTS_WITHOUT_PAUSE, attempts, counter_below
from migrated.inplace.sessions import has_group
from migrated.probe.maps import read_threads
from migrated.ptrace.tracee import Tracee
from omprotocol.timeouts import scaled

# CLONE_VM, FS, FILES, SIGHAND, THREAD, SYSVSEM: a thread as pthread_create makes it; the rest is set afterwards.
_CLONE_THREAD = 0x100 | 0x200 | 0x400 | 0x800 | 0x10000 | 0x40000
_ID_TIMEOUT_S, _ID_POLL_S = scaled(3.0), 0.005
"""How long to wait for the end of another task that has the wanted ID."""
_EXIT_TIMEOUT_S = scaled(10.0)
ID_CHOOSER: ContextVar[Callable[[int], contextlib.AbstractContextManager[None]]] = ContextVar("ID_CHOOSER")
"""What does the work of `next_id` in a process that may not set the kernel's counter itself."""


def match_threads(pid: int, tracees: list[Tracee], wanted: set[int], prepare: Callable[[Tracee], None]) -> None:
    """End and create threads of `pid` until their IDs are `wanted`, and update `tracees` to match.

    All threads must be prepared; `prepare` is called for each new one. Raises InPlaceRestoreFailed, ProcessGone,
    OSError, TimeoutError.
    """
    for tracee in list(tracees):
        if tracee.tid not in wanted:
            tracees.remove(tracee)
            _end(tracee)
    _wait_until(pid, len(tracees))
    for tid in sorted(wanted - {tracee.tid for tracee in tracees}):
        tracees.append(_create(pid, tid, tracees, prepare))


def _create(pid: int, tid: int, tracees: list[Tracee], prepare: Callable[[Tracee], None]) -> Tracee:
    def discard(other: Tracee) -> None:
        prepare(other)
        _end(other)
        _wait_until(pid, len(tracees))

    thread = clone_with_id(tracees[0], _CLONE_THREAD, tid, discard, _ID_TIMEOUT_S)
    if thread is None:
        raise InPlaceRestoreFailed(pid, WhyNotBack.THREAD_ID_TAKEN(tid=tid))  # by a thread, a group or a session
    prepare(thread)
    return thread


def clone_with_id(
    parent: Tracee, flags: int, wanted: int, discard: Callable[[Tracee], None], wait_s: float
) -> Tracee | None:
    """Like `parent.clone`, with the ID `wanted`. Returns None if another task still has that ID after `wait_s`.

    `discard` must end a new task that has got another ID. Raises OSError, ProcessGone, TimeoutError.
    """
    deadline, chooser = time.monotonic() + wait_s, ID_CHOOSER.get(None)
    for attempt in map(chooser, [wanted] * ATTEMPTS_WITHOUT_PAUSE) if chooser else attempts(wanted, parent.tid):
        while os.path.exists(f"/proc/{wanted}") or has_group(wanted):
            if time.monotonic() > deadline:
                return None
            time.sleep(_ID_POLL_S)
        child = parent.clone(flags, attempt)
        if child.tid == wanted:
            # The child of a real-time thread starts with the nice value 0.
            os.setpriority(os.PRIO_PROCESS, wanted, os.getpriority(os.PRIO_PROCESS, parent.tid))
            return child
        discard(child)
    return None


def next_id(tid: int) -> contextlib.AbstractContextManager[None]:
    """Within the block, make the next new thread or process get the ID `tid` if it is free.

    The kernel's counter is put back afterwards, because the IDs after `tid` may belong to other tasks created on the
    host.
    """
    return ID_CHOOSER.get(counter_below)(tid)


def _wait_until(pid: int, count: int) -> None:
    deadline = time.monotonic() + _EXIT_TIMEOUT_S
    while len(read_threads(pid)) > count:
        if time.monotonic() > deadline:
            raise TimeoutError("a thread of the deputy does not end")
        time.sleep(0.0005)


def _end(tracee: Tracee) -> None:
    """Make a thread exit without the kernel writing to its old TID address or robust list, which are stale."""
    tracee.set_mask(ALL_SIGNALS)
    with contextlib.suppress(ProcessGone):
        tracee.call(Call.SET_TID_ADDRESS, 0)
        tracee.call(Call.SET_ROBUST_LIST, 0, 24)
        tracee.leave(Call.EXIT, 0)
