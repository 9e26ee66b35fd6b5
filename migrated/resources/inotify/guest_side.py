"""Runs the replay of home's inotify events for a guest."""

from __future__ import annotations

import contextlib
import os
from collections.abc import AsyncIterator

from migrated.core.reasons.staying import Why
from migrated.linux.fs_syscalls import inotify_init
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.inotify_marks import inotify_descriptors, read_marks
from migrated.resources.inotify.overflow import queue_overflow
from migrated.resources.inotify.watches import GuestWatches
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide, Obstacle, Severity

WATCHES_AS_LOCAL_GUEST = Why.WATCHES_AS_LOCAL_GUEST()
_LEFT_TO_ROOT = 32


class GuestInotify(GuestSide):
    """Runs the event replayer.  A local guest needs none, since it watches home's files directly."""

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        self._watches = guest.cleanup.enter_context(contextlib.closing(GuestWatches()))
        self._is_served = not guest.spec.is_local_guest

    def at_barrier(self, arrival: Arrival) -> None:
        """A local guest's new instances lack the events that were unread, and those of the move."""
        if self._is_served and any(map(inotify_descriptors, arrival.host_pids.values())):
            _check_roots_instances()
        for pid in () if self._is_served else arrival.host_pids.values():
            for number in inotify_descriptors(pid):
                if read_marks(pid, number):
                    with contextlib.ExitStack() as held:
                        held.callback(os.close, fd := copy_descriptor(pid, number))
                        queue_overflow(fd)

    async def run(self) -> None:
        if self._is_served:
            await self._watches.run(self.guest.body, self.guest.jail.pids, self.guest.idle)

    async def obstacles(self, pids: list[int], *, for_dump: bool) -> list[Obstacle]:
        watches = for_dump and not self._is_served and any(map(inotify_descriptors, pids))
        return [Obstacle(WATCHES_AS_LOCAL_GUEST, Severity.LASTING)] if watches else []

    @contextlib.asynccontextmanager
    async def saving(self, departure: Departure) -> AsyncIterator[None]:
        """Reports the events that were read: after a dump, and on a return before `inet` counts what is pending."""
        if departure.states is not None:
            await self._watches.catch_up()
        yield
        if departure.states is None:
            await self._watches.catch_up()


def _check_roots_instances() -> None:
    """CRIU has made the guest's instances as root, whose services need some too.  Raises OSError if few are left."""
    with contextlib.ExitStack() as held:
        try:
            for _ in range(_LEFT_TO_ROOT):
                held.callback(os.close, inotify_init(os.O_CLOEXEC))
        except OSError as error:
            raise OSError(
                error.errno, "the host has few inotify instances; raise fs.inotify.max_user_instances"
            ) from None
