"""One TLS connection of a link, as an asyncio protocol that carries frames.

asyncio's own TLS streams pass each byte through several buffers, and wake a task for each message.  That cost more than
everything else a shim does for a packet.  Here input stays encrypted until a frame is asked for, and can be consumed in
the callback that received it.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable, Coroutine
from typing import Any, cast

from migrated.linux.buffers import buffer
from migrated.wire.framing import LENGTH_BYTES, frame_length
from migrated.wire.messages import BadMessage
from migrated.wire.screened_listener import BACKLOG, ScreenedListener, crowding
from omprotocol.certificates import Identity, client_context, node_name, peer_node, server_context

_READ_BYTES = 256 << 10
"""The size of one read, and how much unconsumed input stops the reading."""
_UNSENT_BYTES = 512 << 10
"""How much unsent output makes `drain` wait."""
_RECORD_BYTES = 16 << 10
_ENDED = "the other side ended it"


class Connection(asyncio.BufferedProtocol):
    """A client of node `server`, or a server if that is None.  Only one task may wait for input.

    `error` is set once no more input will arrive.  Frames that arrived earlier can still be taken.
    """

    _transport: asyncio.Transport

    def __init__(self, identity: Identity, server: int | None = None) -> None:
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        if server is None:
            self._tls = server_context(identity).wrap_bio(self._incoming, self._outgoing, server_side=True)
        else:
            self._tls = client_context(identity).wrap_bio(self._incoming, self._outgoing, False, node_name(server))
        self.error: OSError | None = None
        self._room = buffer(_READ_BYTES)
        self._parts: list[bytes] = []
        self._missing_bytes, self._is_in_body = LENGTH_BYTES, False
        self._is_established = self._is_readable = self._is_paused = self._is_finishing = False
        self._waiter: tuple[Callable[[], bool], asyncio.Future[None]] | None = None
        self._has_room, self._lost = asyncio.Event(), asyncio.Event()
        self._has_room.set()

    @property
    def peer(self) -> int:
        """The node number in the other end's certificate."""
        return peer_node(self._tls)

    @property
    def certificate(self) -> bytes:
        """The other end's, in DER.  Only the daemon that made it, and its shims, have its private key."""
        return self._tls.getpeercert(binary_form=True) or b""

    @property
    def socket(self) -> socket.socket:
        """The socket, for setting options."""
        return cast(socket.socket, self._transport.get_extra_info("socket"))

    @property
    def is_closing(self) -> bool:
        """Whether nothing more can be written."""
        return self._is_finishing or self._transport.is_closing()

    @property
    def unsent_bytes(self) -> int:
        """How much output the kernel has not accepted yet."""
        return self._transport.get_write_buffer_size()

    async def established(self) -> None:
        """Wait for the handshake.  Raises OSError, which is an SSLError if the handshake was refused."""
        await self.until(lambda: self._is_established)
        if not self._is_established and self.error is not None:
            raise self.error

    async def until(self, consume: Callable[[], bool]) -> None:
        """Call `consume` now and whenever input has arrived, until it returns True or the connection ends.

        It may run outside any task, and must not raise.
        """
        if not consume() and self.error is None:
            self._waiter = consume, (done := asyncio.get_running_loop().create_future())
            try:
                await done
            finally:
                self._waiter = None

    async def read(self) -> bytes:
        """The body of the next frame; nothing is lost when this is cancelled.  Raises OSError, BadMessage."""
        while (body := self.take()) is None:
            if self.error is not None:
                raise self.error
            await self.until(self._has_input)
        return body

    def take(self) -> bytes | None:
        """The body of the next frame, or None if it is not complete.  Raises BadMessage."""
        try:
            while self._has_input():
                if not (part := self._tls.read(min(self._missing_bytes, _RECORD_BYTES))):
                    raise ConnectionError(_ENDED)
                self._parts.append(part)
                self._missing_bytes -= len(part)
                if not self._missing_bytes and (body := self._complete_part()) is not None:
                    return body
        except ssl.SSLWantReadError:
            pass  # the rest of a record has yet to arrive
        except OSError as error:
            self._fail(error)
        if self._is_paused:
            self._is_paused = False
            self._transport.resume_reading()
        return None

    def write(self, frame: bytes) -> None:
        """Queue a frame, unless the connection is gone."""
        if self.is_closing:
            return
        try:
            count = self._tls.write(frame)
            while count < len(frame):
                count += self._tls.write(memoryview(frame)[count:])
        except ssl.SSLError as error:
            self._fail(error)
        else:
            self._transport.write(self._outgoing.read())

    async def drain(self) -> None:
        """Wait until there is room for more output.  Raises OSError if the connection ends first."""
        if not self._has_room.is_set():
            await self._has_room.wait()
            if self._lost.is_set() and self.error is not None:
                raise self.error

    async def finish(self) -> None:
        """Send what is queued, and wait until the peer has read it and closed.  Drops later input.  Raises OSError."""
        if not self.is_closing:
            self._is_finishing = True
            self._transport.resume_reading()
            self._transport.write_eof()
        await self._lost.wait()

    def abort(self) -> None:
        """Drop the connection at once."""
        if not self._lost.is_set():
            self._transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(_UNSENT_BYTES)
        self._shake_hands()

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._room

    def buffer_updated(self, nbytes: int) -> None:
        if self._is_finishing:
            return
        self._incoming.write(self._room[:nbytes])
        if not self._is_established:
            self._shake_hands()
        self._wake()
        if self._incoming.pending >= _READ_BYTES:
            self._is_paused = True
            self._transport.pause_reading()

    def eof_received(self) -> None:
        self._end(ConnectionError(_ENDED))

    def connection_lost(self, exc: Exception | None) -> None:
        self._end(exc if isinstance(exc, OSError) else ConnectionError("it is closed"))
        self._lost.set()
        self._has_room.set()

    def pause_writing(self) -> None:
        self._has_room.clear()

    def resume_writing(self) -> None:
        self._has_room.set()

    def _has_input(self) -> bool:
        return self._is_readable and bool(self._incoming.pending or self._tls.pending())

    def _complete_part(self) -> bytes | None:
        """A length or a body has been read.  Returns the body."""
        whole = b"".join(self._parts)
        self._parts.clear()
        if self._is_in_body:
            self._missing_bytes, self._is_in_body = LENGTH_BYTES, False
            return whole
        self._is_readable = False  # nothing can be read after an invalid length
        if not (length := frame_length(whole)):
            raise BadMessage("an empty frame")
        self._missing_bytes, self._is_in_body, self._is_readable = length, True, True
        return None

    def _shake_hands(self) -> None:
        refusal = None
        try:
            self._tls.do_handshake()
            self._is_established = self._is_readable = True
        except ssl.SSLWantReadError:
            pass  # it is the peer's turn
        except ssl.SSLError as error:
            refusal = error
        self._transport.write(self._outgoing.read())  # after a refusal, the alert that says why
        if refusal is not None:
            self._fail(refusal)

    def _fail(self, error: OSError) -> None:
        self._is_readable = False
        self.error = self.error or error
        self.abort()

    def _end(self, error: OSError) -> None:
        self.error = self.error or error
        self._wake()

    def _wake(self) -> None:
        if self._waiter is not None:
            consume, done = self._waiter
            if not done.done() and (consume() or self.error is not None) and not done.done():
                done.set_result(None)


async def dial(address: str, port: int, identity: Identity, node: int) -> Connection:
    """Connect to a shim of `node`.  Has no deadline.  Raises like `Connection.established`."""
    _, connection = await asyncio.get_running_loop().create_connection(
        lambda: Connection(identity, node), address, port
    )
    try:
        await connection.established()
    except BaseException:
        connection.abort()
        raise
    return connection


async def serve(
    listener: socket.socket, identity: Identity, accepted: Callable[[Connection], Coroutine[Any, Any, None]]
) -> asyncio.Server:
    """Run `accepted` for each new connection.  Its first `read` includes the handshake, and needs a deadline.

    Of the connections that have not completed their handshake, only the newest are kept: see `crowding`.
    """
    loop = asyncio.get_running_loop()
    tasks: dict[asyncio.Task[None], tuple[Connection, str]] = {}

    class Accepted(Connection):
        def connection_made(self, transport: asyncio.BaseTransport) -> None:
            super().connection_made(transport)
            address, *_ = transport.get_extra_info("peername") or ("",)  # none if it was reset already
            strangers = {one: origin for one, origin in tasks.values() if not one._is_established and one.error is None}
            if rivals := crowding(strangers, address):
                rivals[0]._fail(ConnectionError("too many connections are waiting"))
            tasks[task := asyncio.create_task(accepted(self), name="new connection")] = self, address
            task.add_done_callback(tasks.pop)

    for early in listener.take_all() if isinstance(listener, ScreenedListener) else ():
        await loop.connect_accepted_socket(lambda: Accepted(identity), early)
    server = await loop.create_server(lambda: Accepted(identity), sock=listener)
    listener.listen(BACKLOG)  # not asyncio's argument, which is also how many it accepts at once
    return server


async def connected_pair(identity: Identity, node: int) -> tuple[Connection, Connection]:
    """A client and its server within this process.  `identity` is that of `node`."""
    loop, (near, far) = asyncio.get_running_loop(), socket.socketpair()
    _, client = await loop.create_connection(lambda: Connection(identity, node), sock=near)
    _, server = await loop.connect_accepted_socket(lambda: Connection(identity), far)
    await asyncio.gather(client.established(), server.established())
    return client, server
