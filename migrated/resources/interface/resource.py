"""The record by which a resource kind is registered."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from migrated.resources.interface.check import Check
from migrated.resources.interface.guest_side import GuestSide
from migrated.resources.interface.home_side import HomeSide


def _no_correction(images_dir: str, pids: Sequence[int]) -> None:
    return None


@dataclass(frozen=True)
class Resource:
    """One kind of resource.  `refresh_images` corrects a finished dump of the frozen `pids`, at home or on a host."""

    name: str
    check: type[Check] = Check
    home: type[HomeSide] = HomeSide
    guest: type[GuestSide] = GuestSide
    refresh_images: Callable[[str, Sequence[int]], None] = _no_correction
