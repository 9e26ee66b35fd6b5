"""The regular files of a placed job on its host.  Home describes its file systems once for the whole jail."""

from migrated.resources.files.guest_side import GuestFiles
from migrated.resources.files.messages import FilePlan, LaterMounts
from migrated.resources.interface.guest_side import Arrival, Guest, GuestSide
from migrated.resources.interface.standing_site import JobSides, StandingSite


def set_up_files(site: StandingSite) -> JobSides:
    """The kind's `PlacedSetUp`."""
    shared = site.shared.section(FilePlan)

    def sides(guest: Guest, arrival: Arrival) -> list[GuestSide]:
        plan = arrival.prepare.section(FilePlan)
        later = arrival.prepare.section(LaterMounts).later_mounts
        plan.file_systems, plan.mount_facts = later or (shared.file_systems, shared.mount_facts)
        arrival.prepare.add(plan)
        return [GuestFiles(guest, arrival)]

    return sides
