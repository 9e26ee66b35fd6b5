"""Adds the placeholders of dormant memory to CRIU's images, which lack those mappings.

Source: CRIU's criu/include/image.h and criu/memfd.c.
"""

import mmap
import os
from collections.abc import Container, Sequence
from typing import Final

from migrated.core.dormant_memory import PLACEHOLDER_PREFIX, DormantMapping, DormantMemory
from migrated.images.image import FILES, decode, decode_first, empty_image, encode, frame
from migrated.images.messages import Entry, FdType, FileEntry, MemfdInodeEntry
from migrated.images.placeholders import NO_OWNER
from migrated.linux.credentials import Credentials
from migrated.probe.maps import read_flagged
from migrated.ptrace.madvise import ADVICE
from migrated.resources.interface.home_side import Images
from omprotocol import linux_calls

_MEMFDS: Final = "memfd.img"
_STATUS: Final = 1 | 1 << 7 | 1 << 14  # VMA_AREA_REGULAR, VMA_FILE_SHARED, VMA_AREA_MEMFD


def with_memory_placeholders(
    images: Images,
    mappings: Sequence[DormantMapping],
    memories: Sequence[DormantMemory],
    filled: Container[int],
    user: Credentials,
) -> Images:
    """The images of a frozen tree with placeholders, numbered as `memories`.  Raises ValueError, ProcessGone.

    `filled`: the numbers of those that the host is to give a first page.
    """
    images = {_MEMFDS: empty_image(_MEMFDS)} | images
    file_ids = {
        memory: _add_memfd(images, number, user, may_grow=number in filled) for number, memory in enumerate(memories)
    }
    for pid in {one.pid for one in mappings}:
        name, advised = f"mm-{pid}.img", read_flagged(pid, ADVICE)
        layout = decode_first(name, images[name])
        for one in (one for one in mappings if one.pid == pid):
            area = _add_area(layout, one, file_ids[one.memory])
            area.madv = sum(1 << ADVICE[flag][0] for flag, start, _ in advised if start == one.start)
        layout.vmas.sort(key=lambda area: area.start)
        images[name] = encode(name, images[name], [layout])
    return images


def _add_memfd(images: Images, number: int, user: Credentials, *, may_grow: bool) -> int:
    """Returns the id of its open file."""
    inode_id = 1 + max((entry.inode_id for entry in decode(_MEMFDS, images[_MEMFDS])), default=0)
    file_id: int = 1 + max(entry.id for entry in decode(FILES, images[FILES]))
    seals = linux_calls.F_SEAL_SEAL | (0 if may_grow else linux_calls.F_SEAL_GROW)
    name = f"{PLACEHOLDER_PREFIX}{number}".encode()
    images[_MEMFDS] += frame(
        MemfdInodeEntry(name=name, uid=user.uid, gid=user.gid, size=0, shmid=0, seals=seals, inode_id=inode_id)
    )
    opened = {"id": file_id, "flags": os.O_RDWR, "pos": 0, "fown": NO_OWNER, "inode_id": inode_id}
    images[FILES] += frame(FileEntry(type=FdType.MEMFD, id=file_id, memfd=opened))
    return file_id


def _add_area(layout: Entry, mapping: DormantMapping, file_id: int) -> Entry:
    return layout.vmas.add(
        start=mapping.start,
        end=mapping.end,
        pgoff=mapping.offset,
        shmid=file_id,
        prot=mapping.protection,
        flags=mmap.MAP_SHARED,
        status=_STATUS,
        fd=-1,
        fdflags=os.O_RDWR if mapping.memory.is_writable else os.O_RDONLY,
    )
