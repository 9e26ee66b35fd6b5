"""Runs the replay of home's inotify events for a guest."""

from __future__ import annotations

import contextlib
import os

from migrated.core.reasons.staying import Why
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.inotify_marks import inotify_descriptors, read_marks
from migrated.resources.inotify.overflow import queue_overflow
from migrated.resources.inotify.watches import GuestWatches
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide

WATCHES_AS_LOCAL_GUEST = Why.WATCHES_AS_LOCAL_GUEST()


class GuestInotify(GuestSide):
    """Runs the event replayer.  A local guest needs none, since it watches home's files directly."""

    def __init__(self, guest: Guest) -> None:
        super().__init__(guest)
        self._watches = GuestWatches()
        self._is_served = guest.spec.root == "mfs"

    def restored(self, arrival: Arrival) -> None:
        """A local guest's new instances lack the events that were unread, and those of the move."""
        for pid in () if self._is_served else arrival.host_pids.values():
            for number in inotify_descriptors(pid):
                if read_marks(pid, number):
                    with contextlib.ExitStack() as held:
                        held.callback(os.close, fd := copy_descriptor(pid, number))
                        queue_overflow(fd)

    async def run(self) -> None:
        if self._is_served:
            await self._watches.run(self.guest.body, self.guest.jail.pids)

    def reason_to_stay(self) -> str:
        watches = not self._is_served and any(map(inotify_descriptors, self.guest.jail.pids()))
        return WATCHES_AS_LOCAL_GUEST if watches else ""

    async def save(self, departure: Departure) -> None:
        await self._watches.catch_up()

    def close(self) -> None:
        self._watches.close()
