"""Restore MAP_DROPPABLE memory on a kernel before 6.11, where CRIU's mmap(2) of it would fail.

Every process of glibc 2.41 that runs on 6.11 or later has such a mapping.  It becomes private memory, which is never
dropped.  The image already records, as madvise(2) flags, that it is wiped on fork and left out of core dumps.
"""

import mmap
from typing import Final

from migrated.images.image import edit, images_of
from migrated.linux import kernel_features
from migrated.linux.kernel_features import MAP_DROPPABLE, Feature

_MAP_TYPE: Final = 0x0F


def adapt_droppable(images_dir: str) -> None:
    """Make droppable mappings private if this kernel lacks MAP_DROPPABLE.  Raises ValueError, OSError."""
    if kernel_features.has(Feature.DROPPABLE_MAPPINGS):
        return
    for path in images_of(images_dir, "mm-"):
        with edit(path) as entries:
            for vma in (vma for mm in entries for vma in mm.vmas if vma.flags & MAP_DROPPABLE):
                vma.flags = vma.flags & ~_MAP_TYPE | mmap.MAP_PRIVATE
