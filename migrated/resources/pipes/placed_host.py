"""Pipes of a placed process.  Inherited ones are relayed as for any guest."""

from migrated.resources.interface.guest_side import Arrival, Guest, GuestSide
from migrated.resources.interface.standing_site import JobSides, StandingSite
from migrated.resources.pipes.guest_side import GuestPipes
from migrated.resources.pipes.jobserver_guest import PlacedJobserver


def set_up_pipes(site: StandingSite) -> JobSides:
    """The kind's `PlacedSetUp`."""

    def sides(guest: Guest, arrival: Arrival) -> list[GuestSide]:
        return [PlacedJobserver(guest, arrival, site.threads, site.jail.spec.owner.uid), GuestPipes(guest, arrival)]

    return sides
