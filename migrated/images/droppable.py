"""MAP_DROPPABLE memory on a kernel before 6.11, where CRIU's mmap(2) of it would fail.

Every process of glibc 2.41 that runs on 6.11 or later has such a mapping.  It becomes private memory, which is never
dropped; that it is wiped on fork and left out of core dumps is in the image as advice already.
Field numbers are those of criu 4.2.1, images/{mm,vma}.proto.
"""

from __future__ import annotations

import mmap
from typing import Final

from migrated.images.codec import images_of, numbers_of, replace_bytes, rewrite, set_varints
from migrated.linux import kernel_features
from migrated.linux.kernel_features import MAP_DROPPABLE, Feature

_VMAS: Final = 14
_FLAGS: Final = 6
_MAP_TYPE: Final = 0x0F


def adapt_droppable(images_dir: str) -> None:
    """Change the images if this kernel needs that.  Raises ValueError, OSError."""
    if not kernel_features.has(Feature.DROPPABLE_MAPPINGS):
        for image in images_of(images_dir, "mm-"):
            rewrite(image, lambda entry: replace_bytes(entry, _VMAS, _private_if_droppable))


def _private_if_droppable(vma: bytes) -> bytes:
    flags = numbers_of(vma)[_FLAGS]
    return set_varints(vma, {_FLAGS: flags & ~_MAP_TYPE | mmap.MAP_PRIVATE}) if flags & MAP_DROPPABLE else vma
