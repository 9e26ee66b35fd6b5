"""Builds the `GuestArrived` event for a guest, or for a local process that has returned home."""

from balancer.events import GuestArrived
from balancer.speed import relative_speed
from migrated.core.hints import Hints
from omdiscd.admin.interfaces import GuestHere
from omdiscd.balancing.sampling.sampler import cpu_used_s


def guest_arrived(guest: GuestHere) -> GuestArrived:
    """The event for a guest. Its /proc counters start at zero here; its earlier CPU time comes from the hints."""
    hints = guest.hints
    return GuestArrived(
        pid=guest.pid,
        home=guest.home,
        came_from=guest.came_from or guest.home,
        ask_id=hints.ask_id,
        cpu_s=hints.cpu_s,
        age_s=hints.age_s,
        left=hints.left,
    )


def came_home(pid: int, own_node: int, host: int, hints: Hints, speed: int) -> GuestArrived:
    """The event for a returned process.

    Its /proc counters still hold the CPU time from before it left, so that is subtracted.
    """
    before_s = cpu_used_s(pid) * relative_speed(speed)
    return GuestArrived(
        pid=pid,
        home=own_node,
        came_from=host,
        ask_id=hints.ask_id,
        cpu_s=max(0.0, hints.cpu_s - before_s),
        age_s=hints.age_s,
        left=hints.left,
    )
