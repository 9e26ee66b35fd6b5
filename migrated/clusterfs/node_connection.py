"""One connection from /mfs to a node's file server: drives mfs/client/connection.py from the event loop.

Every pending request gets a reply, at the latest an error when the connection is lost, so no process hangs because a
node is gone.
"""

import asyncio
import contextlib
import errno
import logging
import socket
import ssl
from collections import deque
from collections.abc import Callable
from typing import Final

from migrated.clusterfs.inode_numbers import GREETING, GREETING_MAGIC, first_id
from migrated.linux.poll import until_readable
from migrated.mfs.client.connection import LAZY_S, Ended, ProxyConnection, ProxyEndReason
from migrated.mfs.client.device import FuseDevice
from migrated.mfs.client.order_gate import PlainGate
from migrated.mfs.protocol.fuse_constants import UNANSWERED
from migrated.mfs.protocol.fuse_structs import HEADER
from migrated.mfs.protocol.fuse_wire import error_reply
from migrated.mfs.protocol.requesters import Requester, introduction
from migrated.mfs.protocol.sequence import Counts
from migrated.wire.tls_streams import tune
from omprotocol.certificates import node_name
from omprotocol.timeouts import scaled

log = logging.getLogger(__name__)

CONNECT_S: Final = scaled(5.0)
STALL_S: Final = scaled(15.0)
"""How long a request may wait while the node is silent.  A live server sends a heartbeat every few seconds."""


class Branch:
    """One branch of /mfs: the connection to the file server of `node`.  It serves requests while `run` runs.

    `number` is the branch's number (see inode_numbers.py) and `device` the mount's FUSE device.  `slowly` is called
    with the notifications whose delivery to the kernel may block.
    """

    def __init__(self, number: int, node: int, device: FuseDevice, slowly: Callable[[memoryview], None]) -> None:
        self.number = number
        self.node = node
        self._device = device
        self._notify_blocking = slowly
        self._loop = asyncio.get_running_loop()
        self._waiting: deque[bytes] = deque()  # requests waiting for buffer space; the kernel limits their number
        self._requester: Requester | None = None
        self._line: ProxyConnection | None = None
        self._stream_fd = -1
        self._is_writing = False
        self._flush_timer: asyncio.TimerHandle | None = None
        self._ended: asyncio.Future[ProxyEndReason] = self._loop.create_future()

    @property
    def is_busy(self) -> bool:
        """Whether a request has yet to be sent or answered."""
        return bool(self._waiting) or (self._line is not None and self._line.silent_s() is not None)

    def forward(self, message: bytes, requester: Requester | None = None) -> bool:
        """Forward one complete request.  Returns whether another is likely to follow soon.

        `requester` is needed unless the request is root's or the kernel's own.
        """
        if requester is not None:
            self.introduce(requester)
        self._waiting.append(message)
        return self._step()

    def introduce(self, requester: Requester) -> None:
        """Name this user to the server before the next request."""
        if requester != self._requester:
            self._requester = requester
            self._waiting.append(introduction(requester))

    def answers(self, message: bytes) -> bool:
        """Answer a GETXATTR request locally if possible.  Returns whether it was answered."""
        try:
            return self._line is not None and self._line.answers(message)
        except Ended:  # unmounted; the device is about to report that
            return True

    async def run(self, address: str, port: int, context: ssl.SSLContext) -> None:
        """Connect, and forward messages until the node is gone or stalls.  Network errors are logged, not raised."""
        error = errno.EHOSTDOWN
        try:
            with contextlib.ExitStack() as sockets:
                async with asyncio.timeout(CONNECT_S):
                    stream = await self._connect(sockets, address, port, context)
                why = (await self._run_connection(stream)).name.lower()
        except OSError as failure:
            why = str(failure) or "no answer in time"
            # A node that serves no files (mosctl nomfs) does not listen.
            if isinstance(failure, ConnectionRefusedError):
                error = errno.EACCES
        finally:
            self.fail_waiting(error)
        log.info("mfs.node_lost", extra={"node": self.node, "why": why})

    def fail_waiting(self, error: int = errno.EHOSTDOWN) -> None:
        """Answer the requests that have not been sent with `error`."""
        while self._waiting:
            header = HEADER.unpack(self._waiting.popleft())
            if header.opcode not in UNANSWERED:
                self._device.send(error_reply(header.unique, error))

    async def _connect(
        self, sockets: contextlib.ExitStack, address: str, port: int, context: ssl.SSLContext
    ) -> ssl.SSLSocket:
        plain = sockets.enter_context(socket.socket())
        plain.setblocking(False)
        tune(plain)
        await self._loop.sock_connect(plain, (address, port))
        stream = context.wrap_socket(plain, server_hostname=node_name(self.node), do_handshake_on_connect=False)
        sockets.enter_context(stream)
        while True:
            try:
                stream.do_handshake()  # the handshake and the greeting fit into a new socket's send buffer
            except ssl.SSLWantReadError:
                await until_readable(stream.fileno())
            else:
                stream.send(GREETING.pack(GREETING_MAGIC, first_id(self.number)))
                return stream

    async def _run_connection(self, stream: ssl.SSLSocket) -> ProxyEndReason:
        self._line = line = ProxyConnection(self._device.fd, stream, Counts(), PlainGate(self._notify_blocking))
        self._stream_fd = stream.fileno()
        self._loop.add_reader(self._stream_fd, self._step, True)
        try:
            self._step()
            while (silent_s := line.silent_s() or 0.0) < STALL_S:
                await asyncio.wait([self._ended], timeout=STALL_S - silent_s)
                if self._ended.done():
                    return self._ended.result()
            return ProxyEndReason.STALLED
        finally:
            self._line = None
            self._loop.remove_reader(self._stream_fd)
            self._loop.remove_writer(self._stream_fd)
            line.fail(errno.EHOSTDOWN)

    def _step(self, is_ready: bool = False, flush: bool = False) -> bool:
        """Transfer what is possible without blocking.  Returns whether another request is likely to follow soon.

        `is_ready`: the socket is ready.  `flush`: also send what was held back for batching.
        """
        line, is_likely = self._line, False
        if line is None:
            return False
        try:
            if is_ready and line.receive():
                self._loop.call_soon(self._step, True)
            while self._waiting and line.has_room():
                message = self._waiting.popleft()
                line.room()[: len(message)] = message
                is_likely = line.take(len(message))
            if is_likely and not (flush or is_ready) and line.is_urgent():
                self._loop.call_soon(self._step)  # batch it with other requests that the kernel has ready
                return True
            if flush or line.is_urgent():
                line.send()
        except Ended as end:
            self._line = None
            self._ended.set_result(end.reason)
            return False
        if self._flush_timer is None and line.is_lazy():
            self._flush_timer = self._loop.call_later(LAZY_S, self._send_held)
        if self._is_writing != (bool(self._waiting) or line.wants_to_write()):
            self._is_writing = not self._is_writing
            if self._is_writing:
                self._loop.add_writer(self._stream_fd, self._step, True, True)
            else:
                self._loop.remove_writer(self._stream_fd)
        return is_likely

    def _send_held(self) -> None:
        self._flush_timer = None
        self._step(flush=True)
