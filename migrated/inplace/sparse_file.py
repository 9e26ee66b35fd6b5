"""Reading a file that may have large holes."""

import errno
import os
from collections.abc import Iterator

CHUNK_BYTES = 256 * 1024


def data_in(file: int, start: int, end: int, chunk_bytes: int = CHUNK_BYTES) -> Iterator[tuple[int, bytes]]:
    """Yield (offset, bytes) for the data from `start` to `end`, skipping holes, in chunks.  Raises OSError."""
    at = start
    while at < end:
        try:
            at = os.lseek(file, at, os.SEEK_DATA)
            hole = min(os.lseek(file, at, os.SEEK_HOLE), end)
        except OSError as error:
            if error.errno == errno.ENXIO:
                return  # nothing but holes
            raise
        while at < hole:
            data = os.pread(file, min(chunk_bytes, hole - at), at)
            yield at, data
            at += len(data)
