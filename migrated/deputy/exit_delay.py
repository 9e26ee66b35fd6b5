"""Keeps the parent of a killed deputy from seeing its end until the shim has released the job's locks, files and ports.

A process cannot be reaped while it has a zombie that a tracer has not waited for, and its pidfd is not readable.  So a
deputy gets one more thread, which exits at once while the shim traces it.  The deputy's channel then tells of its
death.  A held process is traced anyway.  If the shim dies, the kernel ends the delay.

An execve(2) and a restore in place need that thread gone: call `allow_exit` first.
"""

import asyncio
import contextlib
import os
import time
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.core.x86 import Call
from migrated.probe.maps import read_threads
from migrated.probe.status import state_of
from migrated.ptrace.tracee import WAIT_ALL, Tracee
from omprotocol.timeouts import scaled

_DELAY_MAX_S: Final = scaled(3.0)
"""Longer than a silent host may take; see `migrated.home.fence`."""
_REAP_TIMEOUT_S: Final = scaled(2.0)
_LOOK_S, _POLL_S = 0.02, 0.0005
_LOWEST_PRIORITY: Final = 19
_CLONE_THREAD: Final = 0x100 | 0x200 | 0x400 | 0x800 | 0x10000  # VM, FS, FILES, SIGHAND, THREAD
_delayed: dict[int, asyncio.TimerHandle | None] = {}
"""By PID, each with the timer that ends its delay."""


class DeputyThread(Tracee):
    """The main thread of a deputy.  While its exit is delayed, wait(2) does not report its death to a tracer either."""

    def _wait(self, deadline: float) -> int:
        while time.monotonic() < deadline:
            with contextlib.suppress(TimeoutError):
                return super()._wait(time.monotonic() + _LOOK_S)
            if state_of(self.tid) in "ZX":
                raise ProcessGone(self.tid)
        return super()._wait(deadline)

    def _detach_late(self) -> None:
        deadline = time.monotonic() + _REAP_TIMEOUT_S
        while is_delayed(self.tid) and state_of(self.tid) not in "tZX" and time.monotonic() < deadline:
            time.sleep(_POLL_S)
        if not (is_delayed(self.tid) and state_of(self.tid) == "Z"):  # otherwise `allow_exit` reaps it
            super()._detach_late()


def is_delayed(pid: int) -> bool:
    """Whether this process must call `allow_exit` before the end of `pid` can be seen."""
    return pid in _delayed


def add_zombie(main: Tracee) -> None:
    """Give the prepared deputy the thread that delays its exit.  Raises OSError, ProcessGone, TimeoutError."""
    thread = main.clone(_CLONE_THREAD)
    os.setpriority(os.PRIO_PROCESS, thread.tid, _LOWEST_PRIORITY)  # getpriority(2) of a user or group counts zombies
    thread.prepare(main.site)
    thread.leave_traced(Call.EXIT, 0)
    main.swallowed += thread.swallowed


def mark_delayed(pid: int) -> bool:
    """Delay its exit until `allow_exit`, without a time limit.  Returns whether it was delayed before."""
    was_delayed = is_delayed(pid)
    if timer := _delayed.get(pid):
        timer.cancel()
    _delayed[pid] = None
    return was_delayed


def limit_delay(pid: int) -> None:
    """It has been killed, or nothing would notice that: have the running loop call `allow_exit` in a few seconds."""
    if is_delayed(pid) and _delayed[pid] is None:
        _delayed[pid] = asyncio.get_running_loop().call_later(_DELAY_MAX_S, allow_exit, pid)


def allow_exit(pid: int) -> None:
    """End the delay, if it has one.  Blocks briefly; never raises."""
    if not is_delayed(pid):
        return
    if timer := _delayed.pop(pid):
        timer.cancel()
    deadline = time.monotonic() + _REAP_TIMEOUT_S
    with contextlib.suppress(ProcessGone):
        others = [tid for tid in read_threads(pid) if tid != pid]
        for tid in [*others, pid] if state_of(pid) == "Z" else others:
            with contextlib.suppress(ChildProcessError):  # this process does not trace it
                while not os.waitpid(tid, WAIT_ALL | os.WNOHANG)[0] and time.monotonic() < deadline:
                    time.sleep(_POLL_S)


def living_threads(pid: int) -> list[int]:
    """The threads of a process that may be a deputy, without zombies.  Raises ProcessGone."""
    return [tid for tid in read_threads(pid) if state_of(tid) not in "ZX"]
