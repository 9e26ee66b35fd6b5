"""Gives a process that has returned home the pipe input that it had not read on the host.

No system call can put data back at the front of a pipe that is still being written.  So the process gets a new pipe
that starts with that data, and the shim copies the old pipe into it until either side closes.  If other
processes read the old pipe too, the shim copies only what the process waits for, and puts back what it leaves.
"""

import asyncio
import os

from migrated.linux.queues import unread_bytes
from migrated.relay.ends import Sink, Source, hung_up
from migrated.relay.holders import Holders
from migrated.relay.home_end import HomeRelay
from migrated.relay.messages import Broken, Data, EndOfInput, InputAvailable, InputWanted, Taken
from migrated.relay.packet_ends import PacketSink, PacketSource
from migrated.relay.read_on_demand import SharedSource
from migrated.relay.reopen import put_in_front, read_back, reopen_nonblocking, resize, size_of
from migrated.wire.messages import Message


class Feed:
    """Copies the pipe of `relay` into a new pipe that starts with `front`.  Raises OSError.

    The caller owns `reader`, the new pipe's read end.  Nothing is read from the old pipe before `run`.
    """

    def __init__(self, relay: HomeRelay, front: bytes) -> None:
        self._is_over = asyncio.Event()
        source, sink = (PacketSource, PacketSink) if relay.packets else (Source, Sink)
        source = SharedSource if relay.has_other_readers else source
        self._source = source(relay.number, reopen_nonblocking(relay.fd, os.O_RDONLY), self._take, paused=True)
        self.reader, writer = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK | (os.O_DIRECT if relay.packets else 0))
        self._sink = sink(relay.number, writer, self._take)
        self._holders = Holders(self.reader, is_on_demand=relay.has_other_readers)
        self._asking: asyncio.Task[None] | None = None
        status = os.fstat(relay.fd)
        os.fchown(writer, status.st_uid, status.st_gid)  # the owner can reopen it through /proc
        os.set_blocking(self.reader, os.get_blocking(relay.fd))
        resize(writer, size_of(relay.fd))
        self._sink.give(front)
        if hung_up(relay.fd) and not unread_bytes(relay.fd):
            self._end()

    async def run(self) -> None:
        """Copy until the old pipe reaches end of file or the process closes the new one."""
        try:
            self._sink.watch_readers()
            if not self._is_over.is_set():
                self._source.resume()
            await self._is_over.wait()
            await self._sink.written()
        finally:
            self.close()

    def close(self) -> None:
        """Drop our ends.  Idempotent."""
        if self._asking is not None:
            self._asking.cancel()
        self._source.close()
        self._sink.close()

    def _take(self, message: Message) -> None:
        match message:
            case Data(data=data):
                self._sink.data(data)
            case Taken(count=count):
                self._source.taken(count)
            case InputAvailable() | EndOfInput() if isinstance(self._source, SharedSource):
                self._asking = asyncio.create_task(self._ask(self._source), name="shared pipe")
            case EndOfInput() | Broken():
                if self._holders.is_on_demand and (left := read_back(self._sink.fd)):
                    put_in_front(self._source.fd, left)
                self._end()

    async def _ask(self, source: SharedSource) -> None:
        """Even end of file must wait for the reader: what it leaves can be taken back only from an open pipe."""
        count = await self._holders.until_waiting()
        if source.ended:
            self._end()
        else:
            source.handle_reply(InputWanted(source.relay, count))

    def _end(self) -> None:
        self._sink.end()
        self._is_over.set()
