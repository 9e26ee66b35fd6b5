"""Placed processes as entries of the lists of processes away and of guests."""

from pathlib import Path

from migrated.jail.guest_records import Away, GuestRecord
from migrated.wire.placed_records import PLACERS, STANDING, ShimRecord, listed_jobs, living_shims


class PlacedAway(Away, frozen=True):
    """A process of this node whose program was started on `node`."""


class PlacedGuest(GuestRecord, frozen=True):
    """A job in a standing jail.  `migration_id` is the jail's."""


def jobs_of_placer(directory: Path, placer: ShimRecord) -> list[PlacedAway]:
    """The processes that the placer in `directory` has placed.  The start counts as a move."""
    return [PlacedAway(pid, ticks, node, placer.owner.uid, 1) for pid, ticks, node, *_ in listed_jobs(directory)]


def jobs_of_jail(directory: Path, shim: ShimRecord) -> list[PlacedGuest]:
    """The jobs in the standing jail of `directory`, including those that are about to start."""
    home, uid = shim.home, shim.owner.uid
    return [
        PlacedGuest(directory.name, pid, home, uid, _command(here), shim.shim_pid, here, home, user=shim.account)
        for pid, here, *_ in listed_jobs(directory)
    ]


def placed_away(run_dir: Path) -> list[PlacedAway]:
    """All placed processes whose home is this node."""
    return [job for placer in living_shims(run_dir / PLACERS) for job in jobs_of_placer(*placer)]


def placed_guests(run_dir: Path) -> list[PlacedGuest]:
    """The jobs in all standing jails of this node."""
    return [job for jail in living_shims(run_dir / STANDING) for job in jobs_of_jail(*jail)]


def _command(pid: int) -> str:
    try:
        return Path(f"/proc/{pid}/comm").read_text(errors="replace").removesuffix("\n")
    except OSError:  # it has just ended
        return ""
