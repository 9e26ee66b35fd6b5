"""All threads of a process, or of a whole family, seized and stopped together.

Owns the order in which frozen processes are seized, thawed and waited for. Releases every thread on failure.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from typing import Protocol

from migrated.core.errors import ProcessGone
from migrated.probe.maps import read_stat, read_threads
from migrated.ptrace.tracee import Tracee
from omprotocol.timeouts import scaled

# A thread that was asked to stop can be let go only once it has stopped.
_LATE_STOP_S = scaled(2.0)


class Freezing(Protocol):
    """What holds a family frozen: a Freezer at home, the guest's cgroup away."""

    def thaw(self) -> None:
        """Let the processes run."""

    def refreeze(self) -> None:
        """Freeze them again, without waiting."""


def seize_all(pid: int, freezer: Freezing | None = None) -> list[Tracee]:
    """Stop every thread of `pid`; the main thread comes first. With `freezer` the process must be frozen, and is
    thawed once all threads are asked to stop, so that none runs an instruction.

    Raises ProcessGone, TimeoutError, PermissionError (somebody traces it) with nothing held, and frozen as before.
    """
    return seize_family([pid], freezer)[pid]


def seize_family(pids: Sequence[int], freezer: Freezing | None = None) -> dict[int, list[Tracee]]:
    """The same for several processes at once, by PID. Only the first may not be gone; others are left out then."""
    held: dict[int, dict[int, Tracee]] = {pid: {} for pid in pids}
    try:
        # Threads may be born until all are stopped, so look until there is no new one.
        while new := [(pid, tid) for pid in list(held) for tid in _threads(held, pid, pids[0]) if tid not in held[pid]]:
            for pid, tid in new:
                with _unless_gone(held, pid, tid, pids[0]):
                    # What was frozen must not run if we die: its copy may.
                    held[pid][tid] = _seize(tid, die_with_us=freezer is not None)
                    held[pid][tid].interrupt()
            if freezer is not None:
                freezer.thaw()
            for pid, tid in new:
                if tid in held.get(pid, {}):
                    with _unless_gone(held, pid, tid, pids[0]):
                        held[pid][tid].wait_stopped()
    except BaseException:
        _let_go([tracee for tracees in held.values() for tracee in tracees.values()], freezer)
        raise
    return {
        pid: [tracees[tid] for tid in sorted(tracees, key=lambda tid: (tid != pid, tid))]
        for pid, tracees in held.items()
    }


def _threads(held: dict[int, dict[int, Tracee]], pid: int, root: int) -> list[int]:
    with _unless_gone(held, pid, pid, root):
        return read_threads(pid)
    return []


@contextlib.contextmanager
def _unless_gone(held: dict[int, dict[int, Tracee]], pid: int, tid: int, root: int) -> Iterator[None]:
    """Forget a thread that is gone, or the whole process with its main thread; the root's end is raised."""
    try:
        yield
    except ProcessGone:
        held.get(pid, {}).pop(tid, None)
        if tid == root:
            raise
        if tid == pid:
            _let_go(list(held.pop(pid, {}).values()), None)


def _seize(tid: int, *, die_with_us: bool) -> Tracee:
    try:
        return Tracee(tid, die_with_us=die_with_us)
    except PermissionError:
        if read_stat(tid)[0] in "ZX":
            raise ProcessGone(tid) from None
        raise


def _let_go(tracees: list[Tracee], freezer: Freezing | None) -> None:
    if freezer is not None:
        # A frozen thread cannot stop, and one that has not stopped cannot be let go.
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
    """Detach from all; a SIGSTOP met on the way is delivered."""
    _wait_all(tracees)
    # The main thread last: its end can be collected only when the others' have been.
    for tracee in reversed(tracees):
        tracee.detach(stop=bool(tracee.swallowed))
