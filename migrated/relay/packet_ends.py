"""Relay ends that preserve the page boundaries of a pipe, by sending each page as one frame.

In packet mode a page is a packet.  In any pipe, a write of at most PIPE_BUF bytes lies within one page, so writing page
by page keeps it atomic among other writers at home, as pipe(7) requires.
"""

import contextlib
import fcntl
import math
import os
from collections import deque
from collections.abc import Iterator
from select import PIPE_BUF

from migrated.linux.queues import unread_bytes
from migrated.relay.ends import Sink, Source
from migrated.relay.packet_framing import HEAD_BYTES, framed, framed_pieces, unframed
from migrated.relay.reopen import read_nonblocking, resize, size_of

_PAGES = 16
"""Pages per read: the default capacity of a pipe."""


class PacketSource(Source):
    """A Source that reads a pipe page by page."""

    def _capacity_bytes(self) -> int:
        return size_of(self.fd)

    def _read(self) -> bytes:
        frames: list[bytes] = []
        if unread_bytes(self.fd) == size_of(self.fd):  # every page is full, so the boundaries are known
            pages = read_nonblocking(self.fd, _PAGES * PIPE_BUF)
            if len(pages) > PIPE_BUF:
                return framed_pieces(pages, PIPE_BUF)
            frames += [framed(pages)] if pages else []  # in packet mode, a read returns one page
        reader, writer = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
        try:
            fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, PIPE_BUF)  # so that splice(2) moves one page at a time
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
    """A Sink that writes each frame atomically."""

    _is_gathering = False

    @contextlib.contextmanager
    def at_once(self) -> Iterator[None]:
        """Gather what arrives, and make a single write of it.  For an empty pipe that has no other writer."""
        self._is_gathering = True
        try:
            yield
        finally:
            self._is_gathering = False
        if self._buffer:
            frames = b"".join(self._buffer)
            data = b"".join(unframed(frames))
            resize(self.fd, max(len(data), size_of(self.fd)))
            with contextlib.suppress(BlockingIOError, BrokenPipeError):  # `_writable` meets that again
                rest = framed_pieces(data[os.write(self.fd, data) :], PIPE_BUF)
                self._buffer = deque([rest] if rest else [])
                self._acknowledge(len(frames) - len(rest))
            self._writable()

    def _writable(self) -> None:
        if not self._is_gathering:
            super()._writable()

    def widen(self, most_bytes: float = math.inf) -> bool:
        return not self._is_gathering and super().widen(most_bytes)

    def _write(self, data: bytes) -> int:
        count = 0
        try:
            for packet in unframed(data):
                count += os.write(self.fd, packet) + HEAD_BYTES
        except BlockingIOError:
            if not count:
                raise
        return count
