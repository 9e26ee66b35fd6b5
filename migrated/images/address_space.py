"""Corrects the mappings in a dump: for what CRIU was not shown, and for what it could not restore.

Source: CRIU's criu/include/image.h, premap_private_vma in criu/mem.c, and vdso_proxify in criu/pie/parasite-vdso.c.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Final

from migrated.images.image import edit, images_of

_MAP_NORESERVE: Final = 0x4000
_IS_VDSO, _IS_VVAR, _IS_GUARD = 1 << 3, 1 << 12, 1 << 16


def extend_reserved_ranges(images_dir: str, reserved: Mapping[int, Mapping[int, int]]) -> None:
    """Give the reserved ranges their ends.  `reserved`: by PID and start.  Raises ValueError, OSError.

    In a tree of several processes CRIU makes them writable at first, which the kernel allows only with MAP_NORESERVE.
    """
    for pid, ends in reserved.items():
        flags = _MAP_NORESERVE if len(images_of(images_dir, "mm-")) > 1 else 0
        with edit(Path(images_dir, f"mm-{pid}.img")) as (layout,):
            for area in (one for one in layout.vmas if one.start in ends and not one.status & _IS_GUARD):
                area.end, area.flags = ends[area.start], area.flags | flags


def forget_lone_vvar(images_dir: str) -> None:
    """Remove the data of the vdso from each process that has unmapped its code.  Raises ValueError, OSError."""
    for path in images_of(images_dir, "mm-"):
        with edit(path) as (layout,):
            if not any(area.status & _IS_VDSO for area in reversed(layout.vmas)):
                for area in [one for one in layout.vmas if one.status & _IS_VVAR]:
                    layout.vmas.remove(area)
