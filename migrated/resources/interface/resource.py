"""The record by which a resource kind is registered."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from migrated.resources.interface.check import Check
from migrated.resources.interface.daemon_side import DaemonSide
from migrated.resources.interface.guest_side import GuestSide
from migrated.resources.interface.home_side import HomeSide
from migrated.resources.interface.placed_home import PlacerSide
from migrated.resources.interface.standing_site import PlacedSetUp, per_job

_NO_SIDES = per_job()


def _no_correction(images_dir: str, pids: Sequence[int]) -> None:
    return None


def _nothing_to_load() -> None:
    return None


@dataclass(frozen=True)
class Resource:
    """One kind of resource.

    `refresh_images` corrects a finished dump of the frozen `pids`, at home or on a host.  `preload` fills the kind's
    caches in the zygote, so that the shims need not; it may raise MosixError or OSError.

    `placer` serves a placed job at home, and `placed` on its host.  A kind needs neither if a held process cannot have
    such a resource, and the filter of a standing jail recalls a job before it gets one.
    """

    name: str
    check: type[Check] = Check
    home: type[HomeSide] = HomeSide
    guest: type[GuestSide] = GuestSide
    refresh_images: Callable[[str, Sequence[int]], None] = _no_correction
    daemon: type[DaemonSide] = DaemonSide
    preload: Callable[[], None] = _nothing_to_load
    placer: Sequence[type[PlacerSide]] = ()
    placed: PlacedSetUp = _NO_SIDES
