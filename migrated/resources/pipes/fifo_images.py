"""The contents of FIFOs in the images.  Source: dump_one_pipe_data in CRIU's criu/pipes.c."""

from __future__ import annotations

from collections.abc import Mapping

from migrated.images.image import decode

_IMAGE = "fifo-data.img"


def copied_bytes(images: Mapping[str, bytes], inode: int) -> int:
    """How many bytes CRIU copied from the FIFO with this inode number.  Raises ValueError."""
    entries = decode(_IMAGE, images.get(_IMAGE, b""))
    return next((entry.bytes for entry in entries if entry.pipe_id == inode & 0xFFFFFFFF), 0)
