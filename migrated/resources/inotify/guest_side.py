"""Runs the replay of home's inotify events for a guest."""

from __future__ import annotations

import contextlib
import os
from collections.abc import AsyncIterator

from migrated.linux.fs_syscalls import inotify_init
from migrated.probe.inotify_marks import inotify_descriptors
from migrated.resources.inotify.watches import GuestWatches
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide

_LEFT_TO_ROOT = 32


class GuestInotify(GuestSide):
    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        self._watches = guest.cleanup.enter_context(contextlib.closing(GuestWatches()))

    def at_barrier(self, arrival: Arrival) -> None:
        if any(map(inotify_descriptors, arrival.host_pids.values())):
            _check_roots_instances()

    async def run(self) -> None:
        await self._watches.run(self.guest.body, self.guest.jail.pids, self.guest.idle)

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
