"""Forking with a chosen PID, in a namespace where nobody else forks meanwhile.

The numbers come from home, so a parent, a session leader and a group must get exactly theirs, and our own
helpers (CRIU among them) must stay clear of all that the images use.
"""

from __future__ import annotations

import itertools
import os
import random
from collections.abc import Callable

HELPER_RUN = 64  # how many numbers a restore or dump may use for itself
_CHILDREN = 4096
_NEAR_THE_MIDDLE = (0.35, 0.65)
_FIRST_HELPER_ID = 400
_EVERYWHERE = 32768  # lower numbers may be given out by every kernel that the guest may go on to
_NS_LAST_PID = "/proc/sys/kernel/ns_last_pid"


def fork_as(pid: int) -> int:
    """Fork a child with exactly this PID. Returns 0 in the child; OSError when the number is taken or too
    high.
    """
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
    """Have the next children get PIDs from a run of numbers without any of `taken`, if possible from `wanted` on."""
    limit = _limit()
    start = max((one + 1 for one in taken if wanted <= one < wanted + _CHILDREN), default=wanted)
    is_free = 0 < wanted <= start <= min(limit, wanted + _CHILDREN) - HELPER_RUN
    _set_next(start if is_free else free_run(taken, limit))


def unused_here() -> range:
    """Numbers that no process of this namespace has, nor gets soon: for children that are born elsewhere.

    Who signals one of them by mistake, as it has ended meanwhile, then reaches nobody.  They begin by chance, so
    that those of two families, which may come home with them, are not the same.
    """
    limit = _limit()
    with open(_NS_LAST_PID, encoding="ascii") as file:
        taken = {int(file.read()), *(int(name) for name in os.listdir("/proc") if name.isdigit())}
    start = free_run(taken, limit, random.uniform(*_NEAR_THE_MIDDLE))
    return range(start, min([start + _CHILDREN, limit, *(one for one in taken if one > start)]))


def fork_clear_of(taken: set[int], wanted: int = 0) -> Callable[[], int]:
    """A fork whose children get such PIDs."""

    def fork() -> int:
        keep_clear_of(taken, wanted)
        return os.fork()

    return fork


def free_run(taken: set[int], limit: int, share: float = 0.5) -> int:
    """The start of HELPER_RUN numbers below `limit`: after this `share` of the widest gap that `taken` leaves.

    The guest's own children get the numbers that follow. They must be far from the guest's, near which home gives out
    its next ones: the guest would take a process at home for a child of its own that has ended.
    """
    edges = [_FIRST_HELPER_ID - 1, *sorted(one for one in taken if _FIRST_HELPER_ID <= one < limit), limit]
    width, start = max((after - before, before + 1) for before, after in itertools.pairwise(edges))
    return start + int(max(0, width - 1 - HELPER_RUN) * share)


def _limit() -> int:
    """The first number that is not given out by every kernel."""
    with open("/proc/sys/kernel/pid_max", encoding="ascii") as file:
        return min(int(file.read()), _EVERYWHERE)


def _set_next(pid: int) -> None:
    with open(_NS_LAST_PID, "w", encoding="ascii") as file:
        file.write(str(pid - 1))
