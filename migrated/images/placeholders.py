"""Adds descriptors to CRIU's images that only keep their numbers occupied.  Each is a new eventfd."""

import fcntl
import os
from collections.abc import Mapping

from migrated.images.image import FILES, decode, decode_first, frame
from migrated.images.messages import FdinfoEntry, FdType, FileEntry

NO_OWNER = dict.fromkeys(("uid", "euid", "signum", "pid_type", "pid"), 0)


def with_placeholders(
    images: dict[str, bytes], flags: Mapping[int, Mapping[int, int]], count: int = 0
) -> dict[str, bytes]:
    """The images with more descriptors.  `flags`: PID -> number -> open(2) flags, of which only O_CLOEXEC counts.

    `count`: that of each eventfd.  Raises ValueError, KeyError.
    """
    images = dict(images)
    file_id = max(entry.id for entry in decode(FILES, images[FILES]))
    for pid, by_number in flags.items():
        ids = f"ids-{pid}.img"
        table = f"fdinfo-{decode_first(ids, images[ids]).files_id}.img"
        for fd, its_flags in by_number.items():
            file_id += 1
            eventfd = {"id": file_id, "flags": os.O_RDWR, "fown": NO_OWNER, "counter": count}
            images[FILES] += frame(FileEntry(type=FdType.EVENTFD, id=file_id, efd=eventfd))
            fd_flags = fcntl.FD_CLOEXEC if its_flags & os.O_CLOEXEC else 0
            images[table] += frame(FdinfoEntry(id=file_id, flags=fd_flags, type=FdType.EVENTFD, fd=fd))
    return images
