"""Compresses the records of a page stream with Zstandard, each by itself, where that saves time.

It does while earlier records still wait for a network that is slower than the compression.  The connection itself shows
that, so it also holds for a fast link that many moves share.  The library releases the GIL.

A frame is padded, because its exact size would let a listener test guesses of a secret that lies near data of its own.
Rounding alone would not do: with some filling, that data puts the frame just at a step.  So random amounts are added.
"""

import secrets
import time
from collections.abc import Callable
from compression import zstd
from typing import Final

from migrated.linux.tcp_info import TcpProgress

_LEVEL: Final = 1
"""The negative levels are hardly faster on the memory of interpreters, and leave up to half as much again."""
_USEFUL_SHARE: Final = 0.8
"""A record must shrink to this share of its size, or it is not worth the receiver's time."""
_STEP_BYTES: Final = 8 << 10
_PAUSE_MAX: Final = 32
_SLOW_BYTES_PER_S: Final = 200e6
"""For one connection.  One core compresses about 350 MB/s to a third, which saves time up to this rate."""
_SAVED_MAX_S: Final = 0.02
"""So much of the time saved earlier makes up for a record during which the thread had to wait for a processor."""
_BACKLOG_BYTES: Final = 16 << 10
"""Less may only be waiting for a delayed acknowledgement."""


class RecordCompressor:
    """For one connection.

    It pauses if a record does not shrink, or if compression has lately taken longer than sending would have, as with
    some data and on a busy node.  Each pause in a row leaves out twice as many records.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._context, self._clock = zstd.ZstdCompressor(_LEVEL), clock
        self._pause = self._to_skip = 0
        self._saved_s = _SAVED_MAX_S

    def compress(self, contents: memoryview, link: TcpProgress) -> bytes:
        """Returns nothing if `contents` is better sent as it is."""
        if link.backlog_bytes < _BACKLOG_BYTES or link.delivered_bytes >= link.busy_s * _SLOW_BYTES_PER_S:
            return b""
        if self._to_skip:
            self._to_skip -= 1
            return b""
        began_s = self._clock()
        frame = _padded(self._context.compress(contents, zstd.ZstdCompressor.FLUSH_FRAME))
        sending_s = len(contents) * link.busy_s / max(1, link.delivered_bytes)
        saved_s = self._saved_s + sending_s - (self._clock() - began_s)
        self._saved_s = min(max(0.0, saved_s), _SAVED_MAX_S)
        has_shrunk = len(frame) <= _USEFUL_SHARE * len(contents)
        self._pause = self._to_skip = 0 if has_shrunk and saved_s > 0 else min(max(1, 2 * self._pause), _PAUSE_MAX)
        return frame if has_shrunk else b""


def _padded(frame: bytes) -> bytes:
    """The sum of two random amounts makes every size about equally likely for two frames that differ by some bytes."""
    size_bytes = len(frame) + secrets.randbelow(_STEP_BYTES) + secrets.randbelow(_STEP_BYTES)
    return frame.ljust(size_bytes + -size_bytes % _STEP_BYTES, b"\0")


def decompress(frame: memoryview, size_bytes: int) -> bytes:
    """Raises ValueError unless `frame` is one padded frame of exactly `size_bytes`.  Never expands it further."""
    context = zstd.ZstdDecompressor()
    try:
        contents = context.decompress(frame, size_bytes + 1)
    except zstd.ZstdError as error:
        raise ValueError(str(error)) from None
    if len(contents) != size_bytes or not context.eof or context.unused_data.strip(b"\0"):
        raise ValueError("it has another size")
    return contents
