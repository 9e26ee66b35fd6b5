"""What CRIU has copied of FIFOs.  Source: criu 4.2.1, images/pipe-data.proto and dump_one_pipe_data."""

from __future__ import annotations

import struct
from collections.abc import Mapping

from migrated.images.codec import HEADER_BYTES, numbers_of

_IMAGE = "fifo-data.img"
_LENGTH = struct.Struct("<I")
_PIPE_ID, _BYTES = 1, 2


def copied_bytes(images: Mapping[str, bytes], inode: int) -> int:
    """How much the images have of the FIFO with this inode number."""
    raw, at = images.get(_IMAGE, b""), HEADER_BYTES
    while at < len(raw):
        start = at + _LENGTH.size
        end = start + _LENGTH.unpack_from(raw, at)[0]
        numbers = numbers_of(raw[start:end])
        if numbers[_PIPE_ID] == inode & 0xFFFFFFFF:
            return numbers[_BYTES]
        at = end + numbers[_BYTES]
    return 0
