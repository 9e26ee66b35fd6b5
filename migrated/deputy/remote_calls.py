"""What a deputy must do at home because its body has done it: close descriptors, reap a child, hand on a terminal."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterable
from typing import TypeVar

from migrated.core.errors import ProcessGone
from migrated.core.x86 import Call
from migrated.deputy.create import START_TICKS, Hollow
from migrated.probe.maps import read_stat
from migrated.ptrace.tracee import WAIT_ALL, Tracee
from migrated.ptrace.tty_ioctls import set_foreground
from omprotocol.errors import MosixError

_Result = TypeVar("_Result")


def close_descriptors(pid: int, hollow: Hollow, numbers: Iterable[int]) -> None:
    """Have the deputy close `numbers`; those that are closed already are skipped.  Blocks for a millisecond.

    Never raises: a deputy that has ended has closed everything, one that is being traced keeps them open.
    """
    wanted = [number for number in numbers if number not in hollow.own_fds]

    def close(tracee: Tracee) -> None:
        for number in wanted:
            with contextlib.suppress(MosixError, OSError):
                tracee.call(Call.CLOSE, number)

    _have(pid, hollow, close)


def reap_child(pid: int, hollow: Hollow, child: int) -> None:
    """Have the deputy `pid` wait for its child that has ended.  Blocks for a millisecond; never raises."""
    _have(pid, hollow, lambda tracee: tracee.call(Call.WAIT4, child, 0, os.WNOHANG | WAIT_ALL, 0))


def give_foreground(pid: int, hollow: Hollow, number: int, group: int) -> None:
    """Have the deputy `pid` put `group` into the foreground of the terminal behind its descriptor `number`.  Blocks for
    a millisecond; never raises.
    """
    _have(pid, hollow, lambda tracee: set_foreground(tracee, number, group))


def order(pid: int, hollow: Hollow, action: Callable[[Tracee], _Result]) -> _Result:
    """Hold the deputy for `action`, which has it make system calls.  Blocks for a millisecond; raises ProcessGone,
    TimeoutError, OSError (somebody traces it), and what `action` raises.
    """
    if int(read_stat(pid)[START_TICKS]) != hollow.start_ticks:  # its orphans outlive it, and another has its PID
        raise ProcessGone(pid)
    tracee = Tracee(pid)
    try:
        tracee.stop()
        tracee.prepare(hollow.site)
        try:
            return action(tracee)
        finally:
            tracee.put_back()
    finally:
        tracee.detach(stop=bool(tracee.swallowed))


def _have(pid: int, hollow: Hollow, action: Callable[[Tracee], object]) -> None:
    with contextlib.suppress(OSError, MosixError, TimeoutError):
        order(pid, hollow, action)
