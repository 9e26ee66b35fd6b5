"""The record by which a resource kind is registered."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from migrated.resources.interface.check import Check
from migrated.resources.interface.daemon_side import DaemonSide
from migrated.resources.interface.guest_side import GuestSide
from migrated.resources.interface.home_side import HomeSide


def _no_correction(images_dir: str, pids: Sequence[int]) -> None:
    return None


def _nothing_to_load() -> None:
    return None


@dataclass(frozen=True)
class Resource:
    """One kind of resource.

    `refresh_images` corrects a finished dump of the frozen `pids`, at home or on a host.  `preload` fills the kind's
    caches in the zygote, so that the shims need not; it may raise MosixError or OSError.
    """

    name: str
    check: type[Check] = Check
    home: type[HomeSide] = HomeSide
    guest: type[GuestSide] = GuestSide
    refresh_images: Callable[[str, Sequence[int]], None] = _no_correction
    daemon: type[DaemonSide] = DaemonSide
    preload: Callable[[], None] = _nothing_to_load
