"""Input that a process at home again reads from a pipe of ours, because its first bytes were taken out of its own.

No system call puts bytes in front of those of a writer who goes on writing.  So the two ends of a relay are joined
here, for as long as the process reads and somebody writes.
"""

from __future__ import annotations

import asyncio
import os

from migrated.linux.queues import unread_bytes
from migrated.relay.ends import Sink, Source, hung_up, reading_end
from migrated.relay.home_end import HomeRelay
from migrated.relay.messages import Broken, Data, EndOfInput, Taken
from migrated.relay.packet_ends import PacketSink, PacketSource
from migrated.relay.reopen import resize, size_of
from migrated.wire.messages import Message


class Feed:
    """For the pipe or FIFO of `relay`; `reader` is the caller's, and has `front` at once.  Raises OSError.

    Nothing is taken from the relay's pipe before `run`.
    """

    def __init__(self, relay: HomeRelay, front: bytes) -> None:
        self._is_over = asyncio.Event()
        source, sink = (PacketSource, PacketSink) if relay.packets else (Source, Sink)
        self._source = source(relay.number, reading_end(relay.fd), self._take, paused=True)
        self.reader, writer = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK | (os.O_DIRECT if relay.packets else 0))
        self._sink = sink(relay.number, writer, self._take)
        status = os.fstat(relay.fd)
        os.fchown(writer, status.st_uid, status.st_gid)  # who may open it again by its name in /proc
        os.set_blocking(self.reader, os.get_blocking(relay.fd))
        resize(writer, size_of(relay.fd))
        self._sink.give(front)
        if hung_up(relay.fd) and not unread_bytes(relay.fd):
            self._take(EndOfInput(relay=relay.number))

    async def run(self) -> None:
        """Be the pipe's writer until the source ends or the process reads no more."""
        try:
            self._sink.heed_readers()
            if not self._is_over.is_set():
                self._source.resume()
            await self._is_over.wait()
            await self._sink.written()
        finally:
            self.close()

    def close(self) -> None:
        """Drop our ends.  Idempotent."""
        self._source.close()
        self._sink.close()

    def _take(self, message: Message) -> None:
        match message:
            case Data(data=data):
                self._sink.data(data)
            case Taken(count=count):
                self._source.taken(count)
            case EndOfInput() | Broken():
                self._sink.end()
                self._is_over.set()
