"""Decide where home's vdso goes in the address space of a process that is restored in place. Pure.

A body from the same kernel keeps the layout of its vdso, even if it has moved or unmapped parts of it. Otherwise
home's replaces the body's if both have the same entry points, which holds for every program started at home. If not,
the body's vdso becomes a proxy (see core/vdso_image.py), and home's goes into a free range.
"""

import errno
from typing import NamedTuple

from msgspec.structs import replace

from migrated.core.page_runs import Run
from migrated.core.vdso_image import can_replace, proxy_of
from migrated.core.x86 import PAGE_BYTES
from migrated.probe.maps import VDSO, Mapping, vdso_of


class HomeLayout(NamedTuple):
    """The body's `mappings`, with home's vdso in place of the host's.

    `proxy`: if not empty, code to write at `proxy_address` that redirects calls of the old vdso to home's.
    """

    mappings: list[Mapping]
    proxy_address: int = 0
    proxy: bytes = b""


def home_layout(body: list[Mapping], body_vdso: bytes, deputy: list[Mapping], home_vdso: bytes) -> HomeLayout:
    """Compute the layout from the mappings and vdso of the body and of a process at home that has left its own alone.

    Raises OSError if a vdso cannot be parsed.
    """
    theirs, ours = vdso_of(body), vdso_of(deputy)
    if ours is None or (body_vdso in (b"", home_vdso) and _sizes(body) <= _sizes(deputy)):
        return HomeLayout(body)
    special = [one for one in deputy if one.is_special]
    ordinary = [one for one in body if not one.is_special]
    if theirs is None:
        return HomeLayout(ordinary)
    in_its_place = _shifted(special, theirs.start - ours.start)
    if can_replace(body_vdso, home_vdso) and _fits(in_its_place, ordinary):
        return HomeLayout(_in_order(ordinary + in_its_place))
    ordinary = [replace(one, name="") if one.is_special else one for one in body]
    distance = _distance_to_room(special, ordinary)
    proxy = proxy_of(body_vdso, home_vdso, ours.start + distance)
    return HomeLayout(_in_order(ordinary + _shifted(special, distance)), theirs.start, proxy)


def vdso_parts(mappings: list[Mapping]) -> dict[str, Run]:
    """The address and size of the vdso and of each mapping of its data, by name."""
    return {one.name: (one.start, one.end - one.start) for one in mappings if one.name.startswith((VDSO, "[vvar"))}


def _sizes(mappings: list[Mapping]) -> set[tuple[str, int]]:
    return {(name, size_bytes) for name, (_, size_bytes) in vdso_parts(mappings).items()}


def _distance_to_room(special: list[Mapping], others: list[Mapping]) -> int:
    """Return how far to move the kernel's mappings so that they overlap none of `others`.

    That is 0 if they can stay. Otherwise they go into the highest gap that fits just below a mapping other than
    the stack.
    """
    below = (one.start - PAGE_BYTES - special[-1].end for one in reversed(others) if one.name != "[stack]")
    for distance in (0, *below):
        if _fits(_shifted(special, distance), others):
            return distance
    raise OSError(errno.ENOMEM, "its address space has no room for the vdso")


def _shifted(mappings: list[Mapping], distance: int) -> list[Mapping]:
    return [replace(one, start=one.start + distance, end=one.end + distance) for one in mappings]


def _fits(mappings: list[Mapping], others: list[Mapping]) -> bool:
    return not any(one.start < other.end and other.start < one.end for one in mappings for other in others)


def _in_order(mappings: list[Mapping]) -> list[Mapping]:
    return sorted(mappings, key=lambda one: one.start)
