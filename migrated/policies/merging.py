"""Lets a host's kernel merge the equal pages of workers that have one parent, if it has `merge_pages` and runs KSM.

Each worker is restored with its own copy of what it has inherited.  Its mappings with such pages are marked
MADV_MERGEABLE on arrival, and the marks are removed from everything that leaves the host.  A tree that has such marks
of its own is left as it is.  Source: Documentation/admin-guide/mm/ksm.rst.
"""

import contextlib
import mmap
from collections.abc import AsyncIterator
from typing import Final

import msgspec

from migrated.core.page_runs import Run, within
from migrated.images.image import edit, images_of
from migrated.linux.kernel_features import is_merging_pages
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide
from migrated.resources.interface.home_side import HomeSide, Move
from migrated.resources.interface.resource import Resource
from migrated.wire.messages import Prepare, Section

_IN_IMAGES: Final = 1 << mmap.MADV_MERGEABLE
_IN_SMAPS: Final = "mg"


class InheritedPages(Section):
    """The pages that the root shared with its parent when it left home."""

    carriers = (Prepare,)
    inherited_pages: list[Run] = []


class HomeMerging(HomeSide):
    def describe(self, prepare: Prepare, move: Move) -> None:
        if self.home.worker.inherited_pages:
            prepare.add(InheritedPages(self.home.worker.inherited_pages))


class GuestMerging(GuestSide):
    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        self._is_marked = False

    async def before_body(self, arrival: Arrival) -> None:
        inherited = arrival.prepare.section(InheritedPages).inherited_pages
        if inherited and arrival.images_dir is not None and self.guest.spec.may_merge_pages and is_merging_pages():
            self._is_marked = _mark(arrival.images_dir, inherited)

    @contextlib.asynccontextmanager
    async def detaching(self, departure: Departure) -> AsyncIterator[None]:
        for state in (departure.states or {}).values() if self._is_marked else ():
            advised = [one for one in state.wishes.advised if one[0] != _IN_SMAPS]
            state.wishes = msgspec.structs.replace(state.wishes, advised=advised)
        yield

    @contextlib.asynccontextmanager
    async def saving(self, departure: Departure) -> AsyncIterator[None]:
        yield
        if self._is_marked and departure.images_dir is not None:
            _unmark(departure.images_dir)


def _mark(images_dir: str, inherited: list[Run]) -> bool:
    """Mark whole mappings, so that none is split.  Returns False if the tree has marks of its own."""
    with contextlib.ExitStack() as editing:
        spaces = [mm for path in images_of(images_dir, "mm-") for mm in editing.enter_context(edit(path))]
        mappings = [vma for mm in spaces for vma in mm.vmas]
        if any(vma.madv & _IN_IMAGES for vma in mappings):
            return False
        for vma in mappings:
            is_plain = vma.flags & mmap.MAP_ANONYMOUS and not vma.flags & mmap.MAP_SHARED
            if is_plain and within([(vma.start, vma.end - vma.start)], inherited):
                vma.madv |= _IN_IMAGES
    return True


def _unmark(images_dir: str) -> None:
    for path in images_of(images_dir, "mm-"):
        with edit(path) as entries:
            for vma in (vma for mm in entries for vma in mm.vmas if vma.madv & _IN_IMAGES):
                vma.madv &= ~_IN_IMAGES


MERGING = Resource("merging", home=HomeMerging, guest=GuestMerging)
