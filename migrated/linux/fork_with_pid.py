"""Forking with a chosen PID, in a PID namespace in which no other process forks at the same time.

The PIDs come from home.  The placeholders for the parent, the session leader and the group leader must get exactly
theirs, and our own helpers, including CRIU, must avoid every PID that the images use.
"""

import itertools
import os
import random
from collections.abc import Callable

HELPER_RUN = 64  # how many PIDs a restore or dump may use for its own processes
_CHILDREN = 4096
_NEAR_THE_MIDDLE = (0.35, 0.65)
_FIRST_HELPER_ID = 400
DEFAULT_PID_MAX = 32768  # the default pid_max: lower PIDs should be valid on any later host
_NS_LAST_PID = "/proc/sys/kernel/ns_last_pid"


def fork_into(member: int | None) -> int:
    """fork(2) into the PID namespace of the pidfd `member`, or as PID 1 of a new one.  Raises OSError."""
    with open("/proc/self/ns/pid", "rb", buffering=0) as own:
        if member is None:
            os.unshare(os.CLONE_NEWPID)
        else:
            os.setns(member, os.CLONE_NEWPID)
        child = -1
        try:
            child = os.fork()
        finally:
            if child:  # for the caller's later children and threads
                os.setns(own.fileno(), os.CLONE_NEWPID)
    return child


def fork_as(pid: int) -> int:
    """Fork a child with exactly this PID.  Returns 0 in the child.  Raises OSError if the PID is taken or too high."""
    _set_next(pid)
    parent = os.getpid()
    child = os.fork()
    if child == 0:
        return 0
    if child != pid:
        os.kill(child, 9)
        os.waitpid(child, 0)
        raise OSError(f"PID {pid} is taken in the namespace of {parent}")
    return child


def keep_clear_of(taken: set[int], wanted: int = 0) -> None:
    """Make the next children get PIDs from a range that avoids `taken`, starting at `wanted` if possible."""
    limit = _limit()
    start = wanted
    if any(wanted <= one < wanted + 2 * HELPER_RUN for one in taken):
        start = max(one + 1 for one in taken if wanted <= one < wanted + _CHILDREN)
    is_free = 0 < wanted <= start <= min(limit, wanted + _CHILDREN) - HELPER_RUN
    _set_next(start if is_free else free_run(taken, limit))


def unused_pid_range(start: int = 0) -> range:
    """A range of PIDs that this namespace neither uses nor will use soon, for children forked on the host.

    A signal sent to such a child after it has ended then reaches no other process.  `start` is random by default.
    """
    limit = _limit()
    with open(_NS_LAST_PID, encoding="ascii") as file:
        taken = {int(file.read()), *(int(name) for name in os.listdir("/proc") if name.isdigit())}
    start = start or free_run(taken, limit, random.uniform(*_NEAR_THE_MIDDLE))
    return range(start, min([start + _CHILDREN, limit, *(one for one in taken if one > start)]))


def open_counter() -> int:
    """A descriptor for the last id that was assigned in the PID namespace of whichever process reads or writes it."""
    return os.open(_NS_LAST_PID, os.O_RDWR | os.O_CLOEXEC)


def fork_clear_of(taken: set[int], wanted: int = 0) -> Callable[[], int]:
    """Return a fork function whose child gets a PID outside `taken`; see `keep_clear_of`."""

    def fork() -> int:
        keep_clear_of(taken, wanted)
        return os.fork()

    return fork


def free_run(taken: set[int], limit: int, share: float = 0.5) -> int:
    """Find HELPER_RUN consecutive PIDs below `limit` in the widest gap in `taken`, and return the first.

    `share`: their position in that gap, from 0 (its start) to 1 (its end).
    The guest's children get the PIDs that follow.  These must be far from the guest's own PID, near which home assigns
    its next ones.  Otherwise the guest could mistake a process at home for a child of its own that has ended.
    """
    edges = [_FIRST_HELPER_ID - 1, *sorted(one for one in taken if _FIRST_HELPER_ID <= one < limit), limit]
    width, start = max((after - before, before + 1) for before, after in itertools.pairwise(edges))
    return start + int(max(0, width - 1 - HELPER_RUN) * share)


def _limit() -> int:
    """The exclusive upper limit for PIDs: this kernel's pid_max, or the default if that is lower."""
    with open("/proc/sys/kernel/pid_max", encoding="ascii") as file:
        return min(int(file.read()), DEFAULT_PID_MAX)


def _set_next(pid: int) -> None:
    with open(_NS_LAST_PID, "w", encoding="ascii") as file:
        file.write(str(pid - 1))
