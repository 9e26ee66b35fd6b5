"""The link: the connection between a home shim and a guest shim, as an ordered stream of messages.

Runs over a TLS `Connection`.  `send` waits for buffer space, so a slow peer causes backpressure and buffers stay
bounded.  Each end keeps the messages that the other has not acknowledged.  Before Go, a broken connection ends the
link.  After Go, home reconnects, both ends state how many messages they have received, and each resends the rest.
"""

import asyncio
import contextlib
import ssl
from collections import deque
from collections.abc import Callable, Coroutine, Iterable
from functools import partial
from typing import Any

from migrated.mfs.protocol.request_order import RequestOrder
from migrated.mfs.protocol.sequence import Order
from migrated.mfs.protocol.sync_points import AfterOutput, Guarded
from migrated.wire.connection import Connection, dial
from migrated.wire.framing import pack, unpack
from migrated.wire.link_messages import AckRequest, Goodbye, Received
from migrated.wire.message_link import Handle, MessageLink
from migrated.wire.messages import BadMessage, Hello, LeaseGranted, LeaseRequest, Message, Running
from migrated.wire.tls_streams import notice_outages, other_machine, tune
from migrated.wire.write_barrier import WriteBarrier
from omprotocol.certificates import Identity
from omprotocol.errors import MosixError, PeerRefused, PeerUnreachable
from omprotocol.timeouts import scaled

CONNECT_TIMEOUT_S = scaled(10.0)
SEND_TIMEOUT_S = scaled(30.0)
"""How long a send may stall before the link counts as lost.  Does not apply once the link survives outages."""
_FULL_BYTES = 1 << 20
_ACKNOWLEDGED_BYTES = 512 << 10
"""An acknowledgement is sent after this many received bytes."""
_NEVER_HELD = (LeaseRequest, LeaseGranted, Running)
"""The messages that do not wait for file operations.  Home cannot release a deputy's lock until it has Running."""
Recover = Callable[[], Coroutine[Any, Any, str]]
"""Runs while the link is disconnected, and is cancelled on reconnection.  Returns the reason to give up, if any."""


class LinkLost(MosixError):
    """The connection to the other shim is gone."""

    def __init__(self, why: str) -> None:
        super().__init__("link-lost", f"The connection to the other node was lost: {why}.")
        self.why = why


class ReservationCancelled(LinkLost):
    """Home has cancelled its reservation, because the process turned out to be unable to move."""


class Link(MessageLink):
    """One end of a link.  Several tasks may send, but only one may receive.

    `hello`: the connection's first message.  `order`: the progress of file operations; nearly every message waits
    for the operations that preceded it (see `migrated.wire.write_barrier`).
    """

    def __init__(self, connection: Connection, hello: Hello, order: Order | None = None) -> None:
        self.hello = hello
        self.certificate = b""
        """At home: the host's, which a new connection must show again."""
        self._connection = connection
        self.order = order
        self.job = 0
        """The number by which MFS knows the job."""
        self._behind = WriteBarrier(order, self._write) if order is not None else None
        self.updates: Callable[[], Iterable[Message]] = tuple
        """Returns the messages that must precede every observable message."""
        self.on_post: Callable[[Message], None] | None = None
        """Sees each message that is posted, even to a closed link."""
        self.bytes_sent = 0
        self.bytes_received = 0
        self.received = 0
        """The number of messages received, not counting acknowledgements."""
        self._unacknowledged: deque[bytes] = deque()
        self._unacknowledged_bytes = 0
        self._acknowledged = 0
        self._acknowledge_at_bytes = _ACKNOWLEDGED_BYTES
        self._recover: Recover | None = None
        self._next: Message | Exception | None = None
        self._is_interrupted = False
        self._is_closed = False
        self._changed = asyncio.Event()

    @property
    def is_closed(self) -> bool:
        """Whether the link is closed for good."""
        return self._is_closed or (self._recover is None and self._connection.is_closing)

    @property
    def is_connected(self) -> bool:
        """Whether it has a connection that is not known to be broken."""
        return not (self._is_interrupted or self._connection.is_closing)

    @property
    def is_full(self) -> bool:
        """Whether the send buffer is so full that senders should hold back."""
        waiting_bytes = self._behind.waiting_bytes if self._behind is not None else 0
        if not self.is_connected:
            return self._unacknowledged_bytes + waiting_bytes > _FULL_BYTES
        return self._connection.unsent_bytes + waiting_bytes > _FULL_BYTES

    def survive_outages(self, recover: Recover) -> None:
        """From now on, wait for a reconnection when the connection breaks."""
        if not self.is_closed:
            self._recover = recover
            notice_outages(self._connection.socket)

    async def send(self, message: Message) -> None:
        """Send, and wait for buffer space, even during an outage if the link survives outages.  Raises LinkLost."""
        if self.is_closed:
            raise LinkLost("it is closed")
        self.post(message)
        try:
            async with asyncio.timeout(SEND_TIMEOUT_S if self._recover is None else None):
                if self.is_connected:
                    await self._connection.drain()
        except OSError as error:  # TimeoutError is one
            if self._recover is None:
                self.close()
                raise LinkLost(str(error) or f"it took nothing for {SEND_TIMEOUT_S:g} s") from None
        if self._unacknowledged_bytes > _FULL_BYTES:
            await asyncio.sleep(0)  # with a fast peer nothing else waits, so no acknowledgement would be read
        await self._until(lambda: self.is_connected or not self.is_full)

    def post(self, message: Message, *, overtakes: bool = False) -> None:
        """Queue a small message without waiting, for example from a callback.  It `overtakes` the write barrier.

        A closed link drops it silently: the peer's last messages may still be unread, so only `receive` reports the
        loss.
        """
        if self.on_post is not None:
            self.on_post(message)
        if self.is_closed:
            return
        if message.is_observable:
            self.announce()
            for first in self.updates():
                self.post(first)
        frame = pack(message)
        if self._behind is not None and not (overtakes or isinstance(message, _NEVER_HELD)):
            self._behind.post(frame)
        else:
            self._write(frame)
        self.bytes_sent += len(frame)

    def announce(self) -> None:
        """A program can observe the next message, so that must also wait for changes that no event has reported."""
        if self.order is not None:
            self.order.announce()

    def guarding_output(
        self, readable: int, after: AfterOutput, job: int = 0
    ) -> contextlib.AbstractContextManager[Callable[[Guarded], None]]:
        """On a host: see `SyncPoints.guarding_output`."""
        if not isinstance(self.order, RequestOrder):
            return contextlib.nullcontext(lambda guarded: None)
        return self.order.sync_points.guarding_output(job, readable, after)

    def pause_sync_points(self, job: int = 0, *, is_paused: bool) -> None:
        """On a host: see `SyncPoints.pause`."""
        if isinstance(self.order, RequestOrder):
            self.order.sync_points.pause(job, is_paused=is_paused)

    async def receive(self, handle: Handle | None = None) -> Message:
        """Receive the next message.  Raises LinkLost at the end of the link, and BadMessage for invalid data.

        Each message is first offered to `handle`, which saves a turn of the loop.  What that raises is raised here.
        Nothing is lost when this is cancelled.
        """
        while self._next is None:
            if self._is_interrupted:
                await self._wait_out_outage()
            connection = self._connection
            await connection.until(partial(self._consume, connection, handle))
            if self._next is None and connection is self._connection and (error := connection.error) is not None:
                if self._recover is None:
                    raise _lost(error)
                self.interrupt()
        taken, self._next = self._next, None
        if isinstance(taken, Exception):
            raise taken
        return taken

    def interrupt(self) -> None:
        """Drop the current connection, with any unread data in it."""
        if not self._is_interrupted:
            self._is_interrupted = True
            self._connection.abort()

    def resume(self, connection: Connection, peer_received: int) -> None:
        """Continue on `connection`: send our count of received messages, and resend what the peer lacks.

        Raises LinkLost if the link has ended, and BadMessage for an impossible count.
        """
        if self._recover is None or self._is_closed:
            raise LinkLost("it is closed")
        self._forget_up_to(peer_received)
        self.interrupt()
        notice_outages(connection.socket)
        self._connection, self._is_interrupted = connection, False
        for frame in (pack(Received(self.received)), *self._unacknowledged):
            connection.write(frame)
        self._changed.set()

    @property
    def is_behind(self) -> bool:
        """Whether some of the guest's file writes have not reached home yet."""
        return self._behind is not None and self._behind.is_behind

    async def caught_up(self) -> None:
        """Wait until home has all of the guest's file writes, and no posted message is held back."""
        if self._behind is not None:
            await self._behind.passed(lambda: self.is_closed)

    async def delivered(self) -> None:
        """Return when the peer has all that was posted, or the link is over.  Another task must be receiving."""
        if self._recover is not None:
            self.post(AckRequest())
        await self.caught_up()
        posted = self._acknowledged + len(self._unacknowledged)
        await self._until(lambda: self._acknowledged >= posted)

    def close(self) -> None:
        """Drop the connection at once, and make no other."""
        if self._behind is not None:
            self._behind.close()
        self._say_goodbye()
        self._connection.abort()

    async def finish(self, timeout_s: float) -> None:
        """Flush what was sent and close, within `timeout_s`."""
        try:
            async with asyncio.timeout(timeout_s):
                await self.caught_up()
                self._say_goodbye()
                await self._connection.finish()
        except OSError, TimeoutError:
            self.close()

    def _say_goodbye(self) -> None:
        if self._recover is not None:
            self._connection.write(pack(Goodbye()))
        self._end()

    def _end(self) -> None:
        self._is_closed, self._recover = True, None
        self._changed.set()

    def _write(self, frame: bytes) -> None:
        self._unacknowledged.append(frame)
        self._unacknowledged_bytes += len(frame)
        if not self._is_interrupted:
            self._connection.write(frame)

    def _forget_up_to(self, count: int) -> None:
        if not 0 <= count - self._acknowledged <= len(self._unacknowledged):
            raise BadMessage(f"{count} messages cannot have been received")
        while self._acknowledged < count:
            self._unacknowledged_bytes -= len(self._unacknowledged.popleft())
            self._acknowledged += 1
        self._changed.set()

    async def _until(self, condition: Callable[[], bool]) -> None:
        """Wait until `condition` holds, or the link no longer survives outages."""
        while self._recover is not None and not condition():
            self._changed.clear()
            await self._changed.wait()

    def _consume(self, connection: Connection, handle: Handle | None) -> bool:
        """Take the frames that have arrived, until one is for the caller of `receive`.  Returns whether one is.

        The frames of an interrupted connection are left, since the peer will send them again.
        """
        try:
            while connection is self._connection and not self._is_interrupted and (body := connection.take()):
                message = self._count(body)
                if message is not None and not (handle is not None and handle(message)):
                    self._next = message
                    return True
        except Exception as error:
            self._next = error
            return True
        return False

    def _count(self, body: bytes) -> Message | None:
        """Decode and acknowledge a frame.  Returns None for the link's own messages.  Raises LinkLost, BadMessage."""
        message = unpack(body)
        if isinstance(message, Received):
            self._forget_up_to(message.count)
            return None
        if isinstance(message, Goodbye):
            self._end()
            raise LinkLost("the other side ended it")
        self.received += 1
        self.bytes_received += len(body)
        is_request = isinstance(message, AckRequest)
        if is_request or self.bytes_received >= self._acknowledge_at_bytes:
            self._acknowledge_at_bytes = self.bytes_received + _ACKNOWLEDGED_BYTES
            self._connection.write(pack(Received(self.received)))
        return None if is_request else message

    async def _wait_out_outage(self) -> None:
        if self._recover is None:
            raise LinkLost("it is closed")
        recovering = asyncio.create_task(self._recover(), name="recovering the link")
        resumed = asyncio.create_task(self._until(lambda: not self._is_interrupted), name="link resumed")
        try:
            await asyncio.wait({recovering, resumed}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            recovering.cancel()
            resumed.cancel()
        if self._is_interrupted:
            self.close()
            raise LinkLost(recovering.result() if recovering.done() else "it is closed")


async def connect(address: str, port: int, identity: Identity, node: int, hello: Hello, order: Order | None) -> Link:
    """Connect to the shim of `node` and introduce ourselves.  Raises PeerUnreachable, PeerRefused."""
    connection = await _open(address, port, identity, node, hello)
    link = Link(connection, hello, order)
    link.certificate = connection.certificate
    return link


async def reconnect(link: Link, address: str, port: int, identity: Identity, node: int) -> None:
    """At home: give an interrupted link a new connection.  Raises MosixError."""
    connection = await _open(address, port, identity, node, link.hello, link.certificate)
    try:
        connection.write(pack(Received(link.received)))
        link.resume(connection, await peers_count(connection))
    except BaseException:
        connection.abort()
        raise


async def peers_count(connection: Connection) -> int:
    """Read the peer's count of received messages, which it sends first after reconnecting.  Raises MosixError."""
    message = await _first_message(connection)
    if not isinstance(message, Received):
        raise BadMessage(f"{type(message).__name__} out of turn")
    return message.count


async def has_expected_hello(connection: Connection, home: int, expected: Hello) -> bool:
    """True when the first message of an accepted connection is the expected hello of node `home`."""
    try:
        return await _first_message(connection) == expected and connection.peer == home
    except MosixError:
        return False


async def _first_message(connection: Connection) -> Message:
    try:
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            return unpack(await connection.read())
    except TimeoutError:
        raise LinkLost("no answer in time") from None
    except OSError as error:
        raise _lost(error) from None


def _lost(error: OSError) -> LinkLost:
    return LinkLost(error.strerror or str(error))


async def _open(
    address: str, port: int, identity: Identity, node: int, hello: Hello, certificate: bytes = b""
) -> Connection:
    try:
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            connection = await dial(address, port, identity, node)
        tune(connection.socket)
    except ssl.SSLError as error:
        raise PeerRefused(
            "peer-refused", f"Node {node} ({address}) refused the connection: {error.reason}.", 3
        ) from None
    except OSError as error:
        why = error.strerror or "no answer in time"
        raise PeerUnreachable("peer-unreachable", f"Node {node} ({address}) cannot be reached: {why}.", 4) from None
    if certificate not in (b"", connection.certificate):
        connection.abort()
        raise other_machine(node, address)
    connection.write(pack(hello))
    return connection
