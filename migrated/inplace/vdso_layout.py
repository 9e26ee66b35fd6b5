"""Where home's vdso goes in the address space of a body that returns in place.  Pure.

It takes the place of the body's if it has the same entry points, as it has for every program that was started at home.
Otherwise the body's becomes a proxy (see vdso_image), and home's goes where there is room.
"""

from __future__ import annotations

import errno
from typing import NamedTuple

from msgspec.structs import replace

from migrated.core.vdso_image import can_replace, proxy_of
from migrated.core.x86 import PAGE_BYTES
from migrated.probe.maps import Mapping, vdso_of


class HomeLayout(NamedTuple):
    """The body's `mappings` with home's vdso; `proxy` is to be written to `proxy_address`, unless it is empty."""

    mappings: list[Mapping]
    proxy_address: int = 0
    proxy: bytes = b""


def home_layout(body: list[Mapping], body_vdso: bytes, deputy: list[Mapping], home_vdso: bytes) -> HomeLayout:
    """From the mappings and the content of the vdso of each.  Raises OSError if either vdso cannot be read."""
    theirs, ours = vdso_of(body), vdso_of(deputy)
    if theirs is None or ours is None:
        return HomeLayout(body)
    kernels = [one for one in deputy if one.is_special]
    ordinary = [one for one in body if not one.is_special]
    in_its_place = _shifted(kernels, theirs.start - ours.start)
    if can_replace(body_vdso, home_vdso) and _fits(in_its_place, ordinary):
        return HomeLayout(_in_order(ordinary + in_its_place))
    ordinary = [replace(one, name="") if one.is_special else one for one in body]
    distance = _distance_to_room(kernels, ordinary)
    proxy = proxy_of(body_vdso, home_vdso, ours.start + distance)
    return HomeLayout(_in_order(ordinary + _shifted(kernels, distance)), theirs.start, proxy)


def _distance_to_room(kernels: list[Mapping], others: list[Mapping]) -> int:
    """0 if they can stay; else they go just below the highest mapping that has room there, but for the stack."""
    below = (one.start - PAGE_BYTES - kernels[-1].end for one in reversed(others) if one.name != "[stack]")
    for distance in (0, *below):
        # mremap(2) refuses a target that overlaps its source.
        is_movable = not distance or abs(distance) >= kernels[-1].end - kernels[0].start
        if is_movable and _fits(_shifted(kernels, distance), others):
            return distance
    raise OSError(errno.ENOMEM, "its address space has no room for the vdso")


def _shifted(mappings: list[Mapping], distance: int) -> list[Mapping]:
    return [replace(one, start=one.start + distance, end=one.end + distance) for one in mappings]


def _fits(mappings: list[Mapping], others: list[Mapping]) -> bool:
    return not any(one.start < other.end and other.start < one.end for one in mappings for other in others)


def _in_order(mappings: list[Mapping]) -> list[Mapping]:
    return sorted(mappings, key=lambda one: one.start)
