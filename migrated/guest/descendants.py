"""Which of the members of a family still live at the guest: home keeps a deputy for each of them."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import time
from collections.abc import Callable, Iterable, Mapping

import msgspec

from migrated.core.errors import ProcessGone
from migrated.jail.jail import Jail
from migrated.probe.maps import read_status
from migrated.probe.status import state_of
from migrated.wire.messages import BORN_AWAY, ChildBorn, MemberGone, MemberStopped, Message, Signal

_POLL_S = 0.1
_BIRTHS_S = 0.001
"""Between two looks for who was born, however much the family says."""


class GuestDescendants:
    """The descendants that came with the body, by PID in the jail."""

    def __init__(self) -> None:
        self._pidfds: dict[int, int] = {}
        self._told: dict[int, bool] = {}
        self._jail: Jail | None = None
        self._body = 0
        self._look_at_s: float | None = 0.0
        self.host_pids: dict[int, int] = {}
        """Their PIDs on this machine."""

    def take(self, jail: Jail, members: Iterable[int], host_pids: Mapping[int, int]) -> None:
        """Hold on to `members`, which stand at the gate."""
        self._jail, self._body = jail, host_pids[jail.spec.pid]
        for pid in members:
            with contextlib.suppress(ProcessLookupError, KeyError):
                self._pidfds[pid] = os.pidfd_open(host_pids[pid])
                self.host_pids[pid] = host_pids[pid]

    async def watch(self, post: Callable[[Message], None]) -> None:
        """Tell home of `births`, and of each descendant that stops, continues or is reaped.  Until cancelled."""
        while self._pidfds or self._look_at_s is not None:
            for news in self.births():
                post(news)
            for pid in [pid for pid, pidfd in self._pidfds.items() if _is_gone(pidfd)]:
                os.close(self._pidfds.pop(pid))
                del self.host_pids[pid]
                post(MemberGone(pid=pid))
            for pid, host_pid in self.host_pids.items():
                stopped = state_of(host_pid) == "T"
                if self._told.get(pid) != stopped:
                    self._told[pid] = stopped
                    post(MemberStopped(pid=pid, stopped=stopped))
            await asyncio.sleep(_POLL_S)

    def births(self) -> list[ChildBorn]:
        """The news of the first who has no deputy, once."""
        if self._look_at_s is None or time.monotonic() < self._look_at_s:
            return []
        self._look_at_s = None if self._born_away() else time.monotonic() + _BIRTHS_S
        return [ChildBorn()] if self._look_at_s is None else []

    def addressed(self, message: Signal) -> list[Signal]:
        """The signal, or one for each who is meant by BORN_AWAY."""
        if message.pid != BORN_AWAY or self._jail is None:
            return [message]
        meant = []
        for host_pid in self._born_away():
            with contextlib.suppress(ProcessGone):
                status = read_status(host_pid)
                if int(status["NSpgid"].split()[-1]) == self._jail.spec.pgid:
                    meant.append(msgspec.structs.replace(message, pid=int(status["NSpid"].split()[-1])))
        return meant

    def _born_away(self) -> set[int]:
        return set(self._jail.pids() if self._jail is not None else ()) - {self._body, *self.host_pids.values()}

    def goes_on(self, message: Signal) -> bool:
        """Whether the signal, which is about to be passed on, lets a whole job go on."""
        if message.signo == signal.SIGCONT:
            self._told.clear()  # home takes everybody for running until it is told
        return message.group and message.signo == signal.SIGCONT

    def close(self) -> None:
        """Let go of all."""
        for pidfd in self._pidfds.values():
            os.close(pidfd)
        self._pidfds.clear()


def _is_gone(pidfd: int) -> bool:
    try:
        signal.pidfd_send_signal(pidfd, 0)
    except ProcessLookupError:
        return True
    return False
