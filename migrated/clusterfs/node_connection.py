"""One connection of /mfs to the file server of a node: a Line on the event loop.

Owns the requests that wait for that node: each gets an answer, at the latest when the connection is lost, so that
nobody hangs because a node is gone.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import logging
import socket
import ssl
from collections import deque
from collections.abc import Callable
from typing import Final

from migrated.clusterfs.inode_numbers import GREETING, GREETING_WORD, first_id
from migrated.linux.poll import until_readable
from migrated.mfs.client.connection import LAZY_S, Ended, Line, PumpReason
from migrated.mfs.client.device import FuseDevice
from migrated.mfs.protocol.fuse_constants import UNANSWERED
from migrated.mfs.protocol.fuse_structs import HEADER
from migrated.mfs.protocol.fuse_wire import error_reply
from migrated.mfs.protocol.sequence import Counts
from migrated.wire.tls_streams import tune
from omprotocol.certificates import node_name
from omprotocol.timeouts import scaled

log = logging.getLogger(__name__)

CONNECT_S: Final = scaled(5.0)
STALL_S: Final = scaled(15.0)
"""How long a node may owe an answer without a sign of life; its server gives one every few seconds."""


class Branch:
    """The files of `node` as branch `number` of the mount on `device`, while `run` runs.  `slowly`: see Line."""

    def __init__(self, number: int, node: int, device: FuseDevice, slowly: Callable[[memoryview], None]) -> None:
        self.number = number
        self.node = node
        self._device = device
        self._slowly = slowly
        self._loop = asyncio.get_running_loop()
        self._waiting: deque[bytes] = deque()  # for room in the line; no more than the kernel has under way
        self._line: Line | None = None
        self._stream_fd = -1
        self._is_writing = False
        self._later: asyncio.TimerHandle | None = None
        self._ended: asyncio.Future[PumpReason] = self._loop.create_future()

    def ask(self, message: bytes) -> bool:
        """Pass a whole request on; whether another one is likely."""
        self._waiting.append(message)
        return self._step()

    def answers(self, message: bytes) -> bool:
        """See Line."""
        try:
            return self._line is not None and self._line.answers(message)
        except Ended:  # unmounted: the device is about to say so
            return True

    async def run(self, address: str, port: int, context: ssl.SSLContext) -> None:
        """Connect and carry messages until the node is gone or stalled.  Network errors are not raised."""
        error = errno.EHOSTDOWN
        try:
            with contextlib.ExitStack() as sockets:
                async with asyncio.timeout(CONNECT_S):
                    stream = await self._connect(sockets, address, port, context)
                why = (await self._carry(stream)).name.lower()
        except OSError as failure:
            why = str(failure) or "no answer in time"
            if isinstance(failure, ConnectionRefusedError):  # who serves no files (mosctl nomfs) does not listen
                error = errno.EACCES
        finally:
            for header in map(HEADER.unpack, self._waiting):
                if header.opcode not in UNANSWERED:
                    self._device.send(error_reply(header.unique, error))
        log.info("mfs.node_lost", extra={"node": self.node, "why": why})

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
                stream.do_handshake()  # what it writes, and the greeting, fit into a fresh socket
            except ssl.SSLWantReadError:
                await until_readable(stream.fileno())
            else:
                stream.send(GREETING.pack(GREETING_WORD, first_id(self.number)))
                return stream

    async def _carry(self, stream: ssl.SSLSocket) -> PumpReason:
        self._line = line = Line(self._device.fd, stream, Counts(), self._slowly, for_everybody=True)
        self._stream_fd = stream.fileno()
        self._loop.add_reader(self._stream_fd, self._step, True)
        try:
            self._step()
            while (silent_s := line.silent_s() or 0.0) < STALL_S:
                await asyncio.wait([self._ended], timeout=STALL_S - silent_s)
                if self._ended.done():
                    return self._ended.result()
            return PumpReason.STALLED
        finally:
            self._line = None
            self._loop.remove_reader(self._stream_fd)
            self._loop.remove_writer(self._stream_fd)
            line.fail(errno.EHOSTDOWN)

    def _step(self, is_heard: bool = False, is_due: bool = False) -> bool:
        """Move what can be moved; as `ask`.  `is_heard`: the stream is ready.  `is_due`: nothing is held back."""
        line, is_likely = self._line, False
        if line is None:
            return False
        try:
            if is_heard and line.receive():
                self._loop.call_soon(self._step, True)
            while self._waiting and line.has_room():
                message = self._waiting.popleft()
                line.room()[: len(message)] = message
                is_likely = line.take(len(message))
            if is_likely and not (is_due or is_heard) and line.is_urgent():
                self._loop.call_soon(self._step)  # with what the kernel has ready besides
                return True
            if is_due or (line.is_urgent() and not line.more_soon):
                line.send()
        except Ended as end:
            self._line = None
            self._ended.set_result(end.reason)
            return False
        if self._later is None and (line.more_soon or line.is_lazy()):
            self._later = self._loop.call_later(LAZY_S, self._send_held)
        if self._is_writing != (bool(self._waiting) or (line.wants_to_write() and not line.more_soon)):
            self._is_writing = not self._is_writing
            if self._is_writing:
                self._loop.add_writer(self._stream_fd, self._step, True, True)
            else:
                self._loop.remove_writer(self._stream_fd)
        return is_likely

    def _send_held(self) -> None:
        self._later = None
        self._step(is_due=True)
