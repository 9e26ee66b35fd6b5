"""The catcher's count of the processes that run at home.

The balancer's sample is up to a second old, so the execs since then are added and the exits taken off.  Both are looked
into only when a decision depends on them: until then an exec costs one entry in a table, and an exit nothing.
"""

import contextlib
import os
import select
from collections.abc import Container, Mapping
from typing import Final, NamedTuple

from balancer.starts.slots import Slots
from migrated.linux.procfs import status_field
from omprotocol import linux_calls

COUNTED_MAX: Final = 512
_WAITING_ANCESTORS: Final = 3
"""So many ancestors of a new program are taken to wait for it, as collect2, gcc and a script wait for ld."""


class _Counted(NamedTuple):
    pidfd: int
    load: float
    since: float


class HomeLoad:
    """Keeps `slots.home_load` at an upper bound of the load, which `update` makes exact."""

    def __init__(self, slots: Slots) -> None:
        self._slots = slots
        self._namespace = os.readlink("/proc/self/ns/pid")
        self._started: dict[int, float] = {}
        self._counted: dict[int, _Counted] = {}
        self._by_pidfd: dict[int, int] = {}
        self._counted_load = 0.0
        self._exits = select.epoll()

    def is_ours(self, pid: int) -> bool:
        """False for a guest, a process in a container, or one that has ended."""
        try:
            return os.readlink(f"/proc/{pid}/ns/pid") == self._namespace
        except OSError:
            return False

    @property
    def has_own_jobs(self) -> bool:
        """False if only guests were running at the last `update`."""
        return any(map(self.is_ours, self._counted))

    def add(self, pid: int, now: float) -> None:
        """Count a process that has just started its program."""
        if len(self._started) >= COUNTED_MAX:
            self.update()
        self._started[pid] = now
        self._slots.home_load += 1

    def remove(self, *pids: int) -> None:
        """Stop counting these processes."""
        for pid in pids:
            self._drop(pid)
        self._sum()

    def remove_with_ancestors(self, pid: int, parent: int) -> None:
        """Stop counting a stopped process and those that wait for it.  The next sample shows any that does not."""
        self._drop(pid)
        self._drop(parent)
        self._drop_ancestors(parent, _WAITING_ANCESTORS - 1)
        self._sum()

    def update(self) -> None:
        """Take off the processes that have ended or are not ours, and the ancestors of new ones."""
        for pidfd, _ in self._exits.poll(0, COUNTED_MAX) if self._counted else ():
            self._drop(self._by_pidfd[pidfd])
        started, self._started = self._started, {}
        for pid, since in started.items():
            if self.is_ours(pid):
                self._drop_ancestors(pid)
                self._put(pid, 1.0, since)
        self._sum()

    def replace(self, busy: Mapping[int, float], sampled_at: float, held: Container[int] = ()) -> None:
        """Take a sample in place of all that was counted before it.

        `held`: the processes that wait for a node or are placed.  One that was starved at its exec still looks busy.
        """
        busy = {pid: load for pid, load in busy.items() if pid not in held}
        self._started = {pid: since for pid, since in self._started.items() if since >= sampled_at}
        for pid in [pid for pid, one in self._counted.items() if one.since < sampled_at and pid not in busy]:
            self._drop(pid)
        for pid, load in busy.items():
            self._put(pid, load, sampled_at)
        self._counted_load = sum(one.load for one in self._counted.values())  # or rounding errors would add up
        self.update()

    def _put(self, pid: int, load: float, since: float) -> None:
        if (known := self._counted.get(pid)) is not None:
            self._counted[pid] = _Counted(known.pidfd, load, since)
            self._counted_load += load - known.load
        elif len(self._counted) < COUNTED_MAX:
            try:
                pidfd = linux_calls.pidfd_open(pid)
            except OSError:  # it has ended, or is not the main thread
                return
            self._counted[pid], self._by_pidfd[pidfd] = _Counted(pidfd, load, since), pid
            self._counted_load += load
            self._exits.register(pidfd, select.EPOLLIN)

    def _drop(self, pid: int) -> None:
        self._started.pop(pid, None)
        if (known := self._counted.pop(pid, None)) is not None:
            del self._by_pidfd[known.pidfd]
            self._counted_load = self._counted_load - known.load if self._counted else 0.0
            os.close(known.pidfd)

    def _drop_ancestors(self, pid: int, count: int = _WAITING_ANCESTORS) -> None:
        with contextlib.suppress(OSError):  # one has ended, or has no parent
            for _ in range(count if self._counted or self._started else 0):
                self._drop(pid := int(status_field(pid, "PPid")))  # reading its `stat` would wait for its exec

    def _sum(self) -> None:
        self._slots.home_load = len(self._started) + self._counted_load
