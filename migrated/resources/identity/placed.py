"""The identity of files for the jobs of a standing jail.  They get the same hooks and emulation as any guest."""

from __future__ import annotations

import os
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import cached_property, partial
from typing import Final

from migrated.core.devices import DeviceRow, Identities
from migrated.jail.interface import TreeJail
from migrated.jail.standing.placed_job import PlacedJob
from migrated.jail.standing.standing_jail import StandingJail
from migrated.linux.seccomp_notify import STATS, InterceptedCall
from migrated.resources.identity.identities import pair_standing_jail
from migrated.resources.identity.messages import HomeNumbers
from migrated.resources.identity.new_programs import SET_TID_ADDRESS, hook_new_program
from migrated.resources.identity.stat_emulation import StatEmulator
from migrated.resources.interface.guest_side import Arrival, Guest, GuestSide

_THREADS_MAX: Final = 1024
"""A thread can wait for as long as its job is frozen, and must not hold up the other jobs."""


class PlacedIdentity:
    """The translation for a standing jail that has been built.  Creating it may block on home.  Raises OSError."""

    def __init__(self, home: HomeNumbers, jail: StandingJail) -> None:
        self._places = home.places
        self._shared = pair_standing_jail(home, jail.init_pid, jail.spec.mfs)
        self.threads = ThreadPoolExecutor(_THREADS_MAX, thread_name_prefix="identity")

    def for_job(self, guest: Guest, arrival: Arrival) -> JobIdentity:
        """The kind's side for a job that is not forked yet."""
        return JobIdentity(guest, arrival, self)

    def identities_of(self, job: PlacedJob) -> Identities:
        """The translation for a job that is ready, with the file systems that it has to itself."""
        own = (
            DeviceRow(device, 0, self._places[path][0], 0)
            for path, device in job.devices.items()
            if path in self._places
        )
        return Identities(self._shared.served, (*self._shared.rows, *own))

    def close(self) -> None:
        """Let the threads end once the jail is gone."""
        self.threads.shutdown(wait=False)


class JobIdentity(GuestSide):
    """Answers the stat calls of one job, and hooks the programs that it starts.

    The calls are answered in threads, because they may wait for home.  The event loop is not woken again.
    """

    syscalls = (*STATS, SET_TID_ADDRESS)

    def __init__(self, guest: Guest, arrival: Arrival, shared: PlacedIdentity) -> None:
        super().__init__(guest, arrival)
        arrival.needs.intercepts_stats = True
        self.emulators.append(self)
        self._shared = shared
        self._unanswered: set[int] = set()

    @property
    def is_busy(self) -> bool:
        """Whether a call is still unanswered, or a process still traced."""
        return bool(self._unanswered)

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        work = self._emulator.answer if call.number in STATS else partial(hook_new_program, identities=self._identities)
        own = os.dup(listener)  # the original may be closed, and its number reused, meanwhile
        self._unanswered.add(call.id)
        answering = self._shared.threads.submit(self._answer, work, own, call)
        answering.add_done_callback(Future.result)  # an exception in a callback is logged
        return True

    def _answer(self, work: Callable[[int, InterceptedCall], None], listener: int, call: InterceptedCall) -> None:
        try:
            work(listener, call)
        finally:
            os.close(listener)
            self._unanswered.discard(call.id)

    @property
    def _job(self) -> PlacedJob:
        jail: TreeJail = self.guest.jail
        assert isinstance(jail, PlacedJob)
        return jail

    @cached_property
    def _identities(self) -> Identities:
        return self._shared.identities_of(self._job)

    @cached_property
    def _emulator(self) -> StatEmulator:
        return StatEmulator("", partial(_translate, self._identities), proc_device=self._job.devices["/proc"])


def _translate(
    identities: Identities, fd: int, device: int, inode: int, atime_s: int, mode: int
) -> tuple[int, int, int]:
    return identities.at_home(device, inode, atime_s, mode) or (device, inode, atime_s)
