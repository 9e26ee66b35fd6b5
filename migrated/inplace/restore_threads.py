"""The threads of a deputy that is being refilled: as many as the body has, with the same numbers."""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Callable, Iterator

from migrated.core.errors import ProcessGone, RefillFailed
from migrated.core.x86 import ALL_SIGNALS, Call
from migrated.probe.maps import read_threads
from migrated.ptrace.tracee import Tracee
from omprotocol.timeouts import scaled

# CLONE_VM, FS, FILES, SIGHAND, THREAD, SYSVSEM: a thread as pthread_create makes it; the rest is set afterwards.
_CLONE_THREAD = 0x100 | 0x200 | 0x400 | 0x800 | 0x10000 | 0x40000
# Others make processes too: whoever takes the wanted number in between is mostly short-lived.
_CLONE_TIMEOUT_S = scaled(3.0)
_EXIT_TIMEOUT_S = scaled(10.0)


def match_threads(pid: int, tracees: list[Tracee], wanted: set[int], prepare: Callable[[Tracee], None]) -> None:
    """End and create threads of `pid`, all of which are held, until there are those `wanted`; `tracees` changes with
    them.  `prepare` makes a new one ready for calls.  Raises RefillFailed, ProcessGone, OSError, TimeoutError.
    """
    for tracee in list(tracees):
        if tracee.tid not in wanted:
            tracees.remove(tracee)
            _end(tracee)
    _wait_until(pid, len(tracees))
    for tid in sorted(wanted - {tracee.tid for tracee in tracees}):
        tracees.append(_create(pid, tid, tracees, prepare))


def _create(pid: int, tid: int, tracees: list[Tracee], prepare: Callable[[Tracee], None]) -> Tracee:
    deadline = time.monotonic() + _CLONE_TIMEOUT_S
    while time.monotonic() < deadline:
        with next_id(tid):
            born = tracees[0].clone(_CLONE_THREAD)
        prepare(born)
        if born.tid == tid:
            return born
        # Somebody else was faster: this number is not the one.
        _end(born)
        _wait_until(pid, len(tracees))
    raise RefillFailed(pid, f"thread id {tid} is taken at home")  # by a thread, a group or a session


@contextlib.contextmanager
def next_id(tid: int) -> Iterator[None]:
    """The next thread or process gets this number, if it is free.  Afterwards the kernel counts on where it was: behind
    `tid` lie the numbers of others who were born away.
    """
    with open("/proc/sys/kernel/ns_last_pid", "r+b", buffering=0) as counter:
        last = counter.read()
        os.pwrite(counter.fileno(), b"%d" % (tid - 1), 0)
        try:
            yield
        finally:
            os.pwrite(counter.fileno(), last, 0)


def _wait_until(pid: int, count: int) -> None:
    deadline = time.monotonic() + _EXIT_TIMEOUT_S
    while len(read_threads(pid)) > count:
        if time.monotonic() > deadline:
            raise TimeoutError("a thread of the deputy does not end")
        time.sleep(0.0005)


def _end(tracee: Tracee) -> None:
    """Have a thread end without touching memory that is not its own any more."""
    tracee.set_mask(ALL_SIGNALS)
    with contextlib.suppress(ProcessGone):
        tracee.call(Call.SET_TID_ADDRESS, 0)
        tracee.call(Call.SET_ROBUST_LIST, 0, 24)
        tracee.leave(Call.EXIT, 0)
