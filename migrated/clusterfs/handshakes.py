"""Authenticates the clients of the /mfs file server side by side, so that it forks only for nodes of the cluster."""

import logging
import math
import socket
import ssl
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from migrated.clusterfs.inode_numbers import GREETING
from migrated.linux.poll import readable
from migrated.wire.screened_listener import crowding
from migrated.wire.tls_streams import tune
from omprotocol.certificates import peer_node

log = logging.getLogger(__name__)

PER_ADDRESS: Final = 32
"""Unfinished handshakes from one address.  A node needs one."""
_REPORT_S: Final = 60.0
"""The minimum interval between two log lines about strangers."""


@dataclass
class FilesClient:
    """An accepted connection.  `node` is 0 until the handshake is complete."""

    stream: ssl.SSLSocket
    address: str
    deadline_s: float
    node: int = 0
    greeting: bytes = b""

    def advance(self) -> bool:
        """Go on as far as possible without waiting.  Returns whether the greeting is complete.

        Raises OSError, ValueError for a stranger, and EOFError if a node hangs up.
        """
        try:
            if not self.node:
                self.stream.do_handshake()  # our part of it fits into a new socket's send buffer
                self.node = peer_node(self.stream)
            while len(self.greeting) < GREETING.size:
                if not (part := self.stream.recv(GREETING.size - len(self.greeting))):
                    raise EOFError
                self.greeting += part
        except ssl.SSLWantReadError:
            return False
        return True


class Handshakes:
    """The connections to `listener` that have not yet proved themselves.  Each is closed after `timeout_s`."""

    def __init__(self, listener: socket.socket, context: ssl.SSLContext, timeout_s: float) -> None:
        listener.setblocking(False)
        self._listener = listener
        self._context = context
        self._timeout_s = timeout_s
        self._pending: dict[socket.socket, FilesClient] = {}
        """Oldest first."""
        self._refused = 0
        self._reported_s = -math.inf

    def __iter__(self) -> Iterator[FilesClient]:
        """Yield each node that has sent its greeting.  The caller closes its stream.  Blocks."""
        while True:
            oldest = next(iter(self._pending.values()), None)
            wait_s = None if oldest is None else max(0.0, oldest.deadline_s - time.monotonic())
            for ready in readable([*self._pending, self._listener], wait_s):
                if ready is self._listener:
                    self._accept()
                elif self._is_complete(client := self._pending[ready]):
                    yield self._pending.pop(client.stream)
            now = time.monotonic()
            for client in [one for one in self._pending.values() if one.deadline_s <= now]:
                self._refuse(client, "it did not authenticate in time")

    def _accept(self) -> None:
        try:
            plain, (address, *_) = self._listener.accept()
            with plain:  # wrap_socket takes its descriptor over
                plain.setblocking(False)
                tune(plain)
                stream = self._context.wrap_socket(plain, server_side=True, do_handshake_on_connect=False)
        except OSError:  # it was reset meanwhile
            return
        if rivals := crowding({key: one.address for key, one in self._pending.items()}, address, PER_ADDRESS):
            self._refuse(self._pending[rivals[0]], "too many connections are waiting")
        self._pending[stream] = FilesClient(stream, address, time.monotonic() + self._timeout_s)

    def _is_complete(self, client: FilesClient) -> bool:
        try:
            return client.advance()
        except EOFError:  # as after a test by `mosctl doctor`
            self._pending.pop(client.stream).stream.close()
        except (OSError, ValueError) as error:
            self._refuse(client, str(error))
        return False

    def _refuse(self, client: FilesClient, why: str) -> None:
        self._pending.pop(client.stream).stream.close()
        self._refused += 1
        if (now := time.monotonic()) - self._reported_s >= _REPORT_S:
            self._reported_s = now
            log.warning("mfs.refused", extra={"address": client.address, "why": why, "so_far": self._refused})
