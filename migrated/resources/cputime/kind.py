"""The resource kind for CPU time."""

from migrated.resources.cputime import hooks
from migrated.resources.cputime.guest_side import GuestCpuTime
from migrated.resources.cputime.home_side import HomeCpuTime
from migrated.resources.cputime.placed_home import PlacerCpuTime
from migrated.resources.cputime.placed_host import PlacedCpuTime
from migrated.resources.interface.resource import Resource
from migrated.resources.interface.standing_site import per_job


def _preload() -> None:
    hooks.search_own_library()
    hooks.clock_offset()


CPU_TIME = Resource(
    "cputime",
    home=HomeCpuTime,
    guest=GuestCpuTime,
    preload=_preload,
    placer=[PlacerCpuTime],
    placed=per_job(PlacedCpuTime),
)
