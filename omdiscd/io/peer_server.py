"""The server for other nodes: TLS on TCP 4660, one request and one answer per connection.

Connections are limited in number and have timeouts. Only nodes of this cluster pass the handshake, and the peer's node
number comes from its certificate, never from the request. An exception ends its connection, never the server.
`omdiscd.io.client_work` says what ends when a peer disconnects.
"""

import asyncio
import logging
import socket
import ssl
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from typing import Any

from omdiscd.io.client_work import serving
from omprotocol.certificates import peer_node
from omprotocol.errors import MosixError
from omprotocol.frames import FRAME_LIMIT_BYTES, FrameError, encode_frame, read_frame
from omprotocol.peer import PROTOCOL_VERSION, Progress, no_progress
from omprotocol.timeouts import scaled

log = logging.getLogger(__name__)

CONNECTIONS_IN_ALL = 1024
"""Open connections, handshakes included."""
CONNECTIONS_PER_ADDRESS = 128
"""Open connections per address, so that one host cannot use them all."""
HANDSHAKE_S = scaled(5.0)
REQUEST_S = scaled(10.0)
ANSWER_S = scaled(10.0)
NO_DESCRIPTOR_PAUSE_S = 0.2
UNREAD_PROGRESS_BYTES = 16 << 10
"""Progress reports are dropped once this much is unread, so that a slow peer never delays the work."""


@dataclass(frozen=True)
class PeerCaller:
    """The calling node: its number from its certificate, its address, and a callback for progress reports."""

    node: int
    address: str
    progress: Progress = field(default=no_progress, repr=False, compare=False)


PeerHandler = Callable[[PeerCaller, dict[str, Any]], Awaitable[dict[str, Any]]]


class PeerRegistry:
    """The verbs that other nodes may call on this one."""

    def __init__(self) -> None:
        self._verbs: dict[str, PeerHandler] = {}

    def add(self, verb: str, handler: PeerHandler) -> None:
        """Register `verb`. Raises ValueError when it is registered already."""
        if verb in self._verbs:
            raise ValueError(f"the peer verb {verb!r} is registered twice")
        self._verbs[verb] = handler

    async def handle(self, peer: PeerCaller, verb: str, args: dict[str, Any]) -> dict[str, Any]:
        """Run the handler of `verb`. Raises MosixError `unknown-verb` or what the handler raises."""
        handler = self._verbs.get(verb)
        if handler is None:
            raise MosixError("unknown-verb", f"This node knows no request '{verb[:40]}'.")
        return await handler(peer, args)


class PeerServer:
    """Serves `registry` to the nodes of this cluster on `address`:`port`."""

    def __init__(self, address: str, port: int, context: ssl.SSLContext, registry: PeerRegistry) -> None:
        self.refused_connections = 0
        self.failed_handshakes = 0
        self.port = port
        self._address = address
        self._context = context
        self._registry = registry
        self._open: Counter[str] = Counter()
        self._handshakes: dict[Any, str] = {}
        """The tasks whose peer has not proved itself yet, oldest first, with its address."""

    async def run(self, ready: asyncio.Event | None = None) -> None:
        """Serve until cancelled; `port` is the real one once `ready` is set. Raises OSError when it cannot bind."""
        await self.serve(_listen(self._address, self.port), ready)

    async def serve(self, listener: socket.socket, ready: asyncio.Event | None = None) -> None:
        """As `run`, on a non-blocking listener, which is closed at the end."""
        self.port = listener.getsockname()[1]
        try:
            async with asyncio.TaskGroup() as connections:
                if ready is not None:
                    ready.set()
                await self._accept_forever(listener, connections)
        finally:
            listener.close()

    async def _accept_forever(self, listener: socket.socket, connections: asyncio.TaskGroup) -> None:
        loop = asyncio.get_running_loop()
        while True:
            try:
                connection, (address, *_) = await loop.sock_accept(listener)
            except OSError as error:
                log.warning("peer.accept_failed", extra={"error": error.strerror})
                await asyncio.sleep(NO_DESCRIPTOR_PAUSE_S)
                continue
            is_over_share = self._open[address] >= CONNECTIONS_PER_ADDRESS
            if is_over_share or self._open.total() >= CONNECTIONS_IN_ALL:
                self.refused_connections += 1
                if not await self._drop_oldest_handshake(address if is_over_share else None):
                    connection.close()
                    continue
            self._open[address] += 1
            task = connections.create_task(self._serve(connection, address), name=f"peer {address}")
            self._handshakes[task] = address
            await asyncio.sleep(0)  # the task must have begun before it is cancelled, or it would not clean up

    async def _drop_oldest_handshake(self, address: str | None) -> bool:
        """Make room for a newcomer, so that silent connections cannot lock out a node. False if none can be dropped."""
        oldest = next((task for task, origin in self._handshakes.items() if address in (None, origin)), None)
        if oldest is not None:
            oldest.cancel()
            await asyncio.wait([oldest])
        return oldest is not None

    async def _serve(self, connection: socket.socket, address: str) -> None:
        loop = asyncio.get_running_loop()
        transport: asyncio.BaseTransport | None = None
        try:
            reader = asyncio.StreamReader(limit=FRAME_LIMIT_BYTES)
            protocol = asyncio.StreamReaderProtocol(reader)
            try:
                transport, _ = await loop.connect_accepted_socket(
                    lambda: protocol, connection, ssl=self._context, ssl_handshake_timeout=HANDSHAKE_S
                )
            finally:
                del self._handshakes[asyncio.current_task()]
            peer = PeerCaller(peer_node(transport.get_extra_info("ssl_object")), address)
            writer = asyncio.StreamWriter(transport, protocol, reader, loop)
            await self._answer(peer, reader, writer)
        except OSError, ValueError, FrameError, TimeoutError:
            self.failed_handshakes += transport is None
        except Exception:
            log.exception("peer.connection_failed", extra={"address": address})
        finally:
            self._open[address] -= 1
            if not self._open[address]:
                del self._open[address]
            if transport is None:
                connection.close()
            else:
                transport.close()

    async def _answer(self, peer: PeerCaller, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async with asyncio.timeout(REQUEST_S):
            request = await read_frame(reader)
        if request is None:
            return
        verb, args = request.get("verb"), request.get("args")
        try:
            if request.get("v") != PROTOCOL_VERSION or not isinstance(verb, str) or not isinstance(args, dict):
                raise MosixError("bad-request", f"This node speaks protocol version {PROTOCOL_VERSION}.")
            if request.get("progress") is True:
                peer = replace(peer, progress=_report_to(writer))
            with serving(f"node {peer.node}", lambda: reader.at_eof() or writer.is_closing()):
                answer = encode_frame({"ok": True, "result": await self._registry.handle(peer, verb, args)})
        except MosixError as error:
            answer = encode_frame({"ok": False, "error": error.to_wire()})
        except Exception:
            log.exception("peer.handler_failed", extra={"verb": str(verb)[:40], "node": peer.node})
            failure = MosixError("internal", "The other node failed on this request: see its log.")
            answer = encode_frame({"ok": False, "error": failure.to_wire()})
        if not writer.is_closing():
            async with asyncio.timeout(ANSWER_S):
                writer.write(answer)
                await writer.drain()


def _report_to(writer: asyncio.StreamWriter) -> Progress:
    async def report(body: dict[str, Any]) -> None:
        transport = writer.transport
        if not transport.is_closing() and transport.get_write_buffer_size() < UNREAD_PROGRESS_BYTES:
            try:
                writer.write(encode_frame({"progress": body}))
            except TypeError, ValueError, FrameError:  # a lost progress line must not abort the work
                log.exception("peer.progress_dropped")

    return report


def _listen(address: str, port: int) -> socket.socket:
    listener = socket.socket(socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind((address, port))
        listener.listen(CONNECTIONS_IN_ALL)
    except OSError as error:
        listener.close()
        message = f"Unable to initialize network: TCP port {port} of {address}: {error.strerror}."
        raise MosixError("port-in-use", message) from None
    except BaseException:
        listener.close()
        raise
    return listener
