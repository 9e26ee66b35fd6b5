"""The ends of a relay that keeps the pages of a pipe apart: each travels as a frame, as the packets of sockets do.

In packet mode a page is a packet.  In any pipe, a write of at most PIPE_BUF bytes lies in one page; written page by
page it is not mixed with those of other writers at home, as pipe(7) promises.
"""

from __future__ import annotations

import fcntl
import os
from select import PIPE_BUF

from migrated.relay.ends import Sink, Source
from migrated.relay.packet_framing import HEAD_BYTES, framed, unframed

_PAGES = 16
"""At a time: what a pipe holds."""


class PacketSource(Source):
    """Reads pages; `fd` as for Source."""

    def _read(self) -> bytes:
        frames: list[bytes] = []
        reader, writer = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
        try:
            fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, PIPE_BUF)  # splice(2) moves pages, and this takes one
            while len(frames) < _PAGES and os.splice(self.fd, writer, PIPE_BUF):
                frames.append(framed(os.read(reader, PIPE_BUF)))
        except BlockingIOError:
            if not frames:
                raise
        finally:
            os.close(reader)
            os.close(writer)
        return b"".join(frames)


class PacketSink(Sink):
    """Writes each frame at once or not at all; `fd` as for Sink."""

    def _write(self, data: bytes) -> int:
        count = 0
        try:
            for packet in unframed(data):
                count += os.write(self.fd, packet) + HEAD_BYTES
        except BlockingIOError:
            if not count:
                raise
        return count
