"""Replaces mappings of files in the images by inaccessible anonymous memory, which only keeps their addresses free."""

import mmap
from collections.abc import Container, Iterable, Mapping

from migrated.images.ghost_files import without_ghost
from migrated.images.image import FILES, decode, decode_first, encode

_REGULAR, _ANONYMOUS_PRIVATE = 1, 1 << 9  # VMA_AREA_REGULAR, VMA_ANON_PRIVATE in CRIU's criu/include/image.h


def with_placeholders(
    images: dict[str, bytes], addresses: Mapping[int, Container[int]], inodes: Iterable[int]
) -> dict[str, bytes]:
    """The images with placeholders for the shared mappings that start at `addresses`, by PID, and without their files.

    `inodes`: those of the files, which no process of the tree may have open.  Raises ValueError.
    """
    images, descriptions = dict(images), set()
    for pid, starts in addresses.items():
        name = f"mm-{pid}.img"
        memory = decode_first(name, images.get(name, b""))
        for area in (area for area in memory.vmas if area.start in starts):
            descriptions.add(area.shmid)
            area.prot = area.shmid = area.pgoff = 0
            area.flags, area.status = mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS, _REGULAR | _ANONYMOUS_PRIVATE
            area.ClearField("fdflags")
        images[name] = encode(name, images[name], [memory])
    for inode in inodes:
        images, _ = without_ghost(images, descriptions, inode)
    files = (entry for entry in decode(FILES, images[FILES]) if entry.id not in descriptions)
    return images | {FILES: encode(FILES, images[FILES], files)}
