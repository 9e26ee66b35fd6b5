"""The resource kinds that serve a placed process.

The others have no part there, because the filter of a standing jail recalls a process before it has such a resource.
"""

from __future__ import annotations

import asyncio

from migrated.jail.standing.standing_jail import StandingJail
from migrated.relay.threaded_syscalls import CallThreads
from migrated.resources.cputime.placed_side import PlacedCpuTime
from migrated.resources.files.guest_side import GuestFiles
from migrated.resources.files.messages import FilePlan
from migrated.resources.identity.messages import HomeNumbers
from migrated.resources.identity.placed import PlacedIdentity
from migrated.resources.inet.placed_side import PlacedInet
from migrated.resources.interface.guest_side import Arrival, Guest, GuestSide
from migrated.resources.locks.placed_side import PlacedLocks
from migrated.resources.mappings.placed_side import PlacedMappings
from migrated.resources.names.placed_side import PlacedNames
from migrated.resources.pipes.jobserver_guest import PlacedJobserver
from migrated.resources.pipes.placed_side import PlacedPipes
from migrated.resources.signals.guest_side import GuestSignals
from migrated.resources.tty.placed_side import PlacedTerminal
from migrated.resources.unix.placed_side import PlacedUnix
from migrated.wire.messages import Prepare


class PlacedKinds:
    """Makes the kinds of each job in one standing jail, and holds what they share.  `uid`: the jobs' user."""

    def __init__(self, uid: int) -> None:
        self._uid = uid
        self._file_systems: dict[str, str] = {}
        self._threads = CallThreads()
        self._identity: PlacedIdentity | None = None
        """None if home's file server does not tag devices."""

    async def set_up(self, jail: StandingJail, shared: Prepare) -> None:
        """The jail is built.  `shared`: the sections that are the same for all jobs.  Raises OSError, ValueError."""
        self._file_systems = shared.section(FilePlan).file_systems
        if (numbers := shared.section(HomeNumbers)).places:
            self._identity = await asyncio.to_thread(PlacedIdentity, numbers, jail)

    def for_job(self, guest: Guest, arrival: Arrival) -> list[GuestSide]:
        """The kinds of a job that is not forked yet.  They have made its relays, and `before_body` is not called.

        Raises OSError, ValueError.
        """
        plan = arrival.prepare.section(FilePlan)
        plan.file_systems = self._file_systems
        arrival.prepare.add(plan)
        jobserver = PlacedJobserver(guest, arrival, self._uid)
        kinds = [
            GuestSignals(guest, arrival),
            PlacedNames(guest, arrival),
            PlacedTerminal(guest, arrival),
            jobserver,
            PlacedPipes(guest, arrival, self._threads, jobserver),
            PlacedUnix(guest, arrival),
            GuestFiles(guest, arrival),
            PlacedLocks(guest, arrival),
            PlacedMappings(guest, arrival),
            PlacedInet(guest, arrival),
            PlacedCpuTime(guest, arrival),
        ]
        return kinds if self._identity is None else [*kinds, self._identity.for_job(guest, arrival, self._threads)]

    def close(self) -> None:
        """The jail is gone: release everything."""
        self._threads.close()
