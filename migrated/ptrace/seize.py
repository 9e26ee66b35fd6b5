"""Attach to all threads of a process or process tree with ptrace, and stop them together.

Frozen processes are seized, thawed and waited for in an order that lets none of them run. On failure every thread is
released.
"""

import contextlib
import os
import time
from collections.abc import Container, Iterator, Sequence
from threading import get_native_id
from typing import Protocol

from migrated.core.errors import ProcessGone
from migrated.linux.process_title import is_helper
from migrated.probe.maps import read_stat, read_status, read_threads
from migrated.ptrace.tracee import Tracee, let_lender_catch_up
from omprotocol.timeouts import scaled

# A thread that was asked to stop can be detached only once it has stopped.
_LATE_STOP_S = scaled(2.0)
_OTHER_SHIM_S = scaled(3.0)
"""How long to wait for a thread that another shim traces, as it does while it hands over a lock."""
_PAUSE_S = 0.002


class Freezable(Protocol):
    """The freezer of a process tree: a Freezer at home, or the guest's cgroup on a host."""

    def thaw(self) -> None:
        """Let the processes run."""

    def refreeze(self) -> None:
        """Freeze them again, without waiting."""


def seize_all(pid: int, freezer: Freezable | None = None) -> list[Tracee]:
    """Seize and stop every thread of `pid`; the main thread comes first in the result.

    With `freezer` the process must be frozen. It is thawed once all threads have been asked to stop, so that none runs
    an instruction. Raises ProcessGone, TimeoutError or PermissionError (it has another tracer); no thread is attached
    then, and the process is frozen as before.
    """
    return seize_tree([pid], freezer)[pid]


def seize_tree(
    pids: Sequence[int], freezer: Freezable | None = None, skipped: Container[int] = ()
) -> dict[int, list[Tracee]]:
    """Like `seize_all` for several processes; returns their threads by PID.

    A process that has exited is left out. Only for the first, the root, is ProcessGone raised. `skipped`: the IDs of
    threads to leave alone.
    """
    let_lender_catch_up()
    held: dict[int, dict[int, Tracee]] = {pid: {} for pid in pids}
    try:
        # Running threads can create more, so repeat until no new one appears.
        while new := [
            (pid, tid)
            for pid in list(held)
            for tid in _threads(held, pid, pids[0])
            if tid not in held[pid] and tid not in skipped
        ]:
            _interrupt(held, new, pids[0], is_frozen=freezer is not None)
            if freezer is not None:
                freezer.thaw()
            for pid, tid in new:
                if tid in held.get(pid, {}):
                    with _unless_gone(held, pid, tid, pids[0]):
                        held[pid][tid].wait_stopped()
    except BaseException:
        _abort_seize([tracee for tracees in held.values() for tracee in tracees.values()], freezer)
        raise
    return {pid: _main_first(pid, tracees) for pid, tracees in held.items()}


def _main_first(pid: int, tracees: dict[int, Tracee]) -> list[Tracee]:
    for tid in tracees.keys() - {pid}:
        tracees[tid].main_thread = tracees.get(pid)
    return [tracees[tid] for tid in sorted(tracees, key=lambda tid: (tid != pid, tid))]


def _interrupt(held: dict[int, dict[int, Tracee]], new: list[tuple[int, int]], root: int, *, is_frozen: bool) -> None:
    """Seize the threads `new`, add them to `held`, and ask them to stop.

    A PermissionError is raised only after the other processes are seized. Detaching needs a thaw, during which a
    process that is not seized would run, and see the short count of a write that the freeze has interrupted.
    """
    refused: dict[int, PermissionError] = {}
    for pid, tid in new:
        if pid not in held or pid in refused:  # not held: its main thread has exited
            continue
        try:
            with _unless_gone(held, pid, tid, root):
                # A frozen process must not resume if the tracer dies: its body may be running.
                held[pid][tid] = seize_thread(tid, die_with_us=is_frozen)
                held[pid][tid].interrupt()
        except PermissionError as error:
            if not is_frozen:
                raise
            refused[pid] = error
    if refused:
        raise next(iter(refused.values()))


def _threads(held: dict[int, dict[int, Tracee]], pid: int, root: int) -> list[int]:
    with _unless_gone(held, pid, pid, root):
        return read_threads(pid)
    return []


@contextlib.contextmanager
def _unless_gone(held: dict[int, dict[int, Tracee]], pid: int, tid: int, root: int) -> Iterator[None]:
    """On ProcessGone, drop the thread from `held`, or its process if it is the main thread. Re-raise for the root."""
    try:
        yield
    except ProcessGone:
        held.get(pid, {}).pop(tid, None)
        if tid == root:
            raise
        if tid == pid:
            _abort_seize(list(held.pop(pid, {}).values()), None)


def seize_thread(tid: int, *, die_with_us: bool = False) -> Tracee:
    """Attach to one thread without stopping it.  Raises ProcessGone, PermissionError (it has another tracer)."""
    deadline = time.monotonic() + _OTHER_SHIM_S
    was_traced = True
    while True:
        try:
            return Tracee(tid, die_with_us=die_with_us)
        except PermissionError:
            if read_stat(tid).state in "ZX":
                raise ProcessGone(tid) from None
            tracer = int(read_status(tid)["TracerPid"])
            is_brief = is_other_shim(tracer) if tracer else was_traced  # a tracer may have let go just now
            if not is_brief or time.monotonic() > deadline:
                raise
            was_traced = bool(tracer)
        time.sleep(_PAUSE_S)


def has_foreign_tracer(pid: int) -> bool:
    """Whether the process cannot be seized, because its tracer is neither this shim nor another."""
    with contextlib.suppress(ProcessGone):
        tracer = int(read_status(pid)["TracerPid"])
        return bool(tracer) and tracer not in read_threads(os.getpid()) and not is_other_shim(tracer)
    return False


def is_other_shim(tid: int) -> bool:
    """Whether this is a thread of a shim, and not the calling thread."""
    return is_helper(tid, "home", "guest") and tid != get_native_id()


def _abort_seize(tracees: list[Tracee], freezer: Freezable | None) -> None:
    if freezer is not None:
        # A frozen thread cannot stop, and one that has not stopped cannot be detached.
        freezer.thaw()
        _wait_all(tracees)
        freezer.refreeze()
    release_all(tracees)


def _wait_all(tracees: list[Tracee]) -> None:
    for tracee in tracees:
        if not tracee.stopped:
            with contextlib.suppress(TimeoutError, ProcessGone):
                tracee.wait_stopped(_LATE_STOP_S)


def release_all(tracees: list[Tracee]) -> None:
    """Detach from all threads, delivering any SIGSTOP that was intercepted while they were traced."""
    _wait_all(tracees)
    for tracee in tracees:  # before any thread runs, and can take a SIGCONT that has come since
        tracee.repeat_stop()
    # The main thread last: if it has exited, it can be reaped only after the others.
    for tracee in reversed(tracees):
        tracee.detach()
