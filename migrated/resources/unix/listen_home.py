"""Home's end of a listening unix socket: accepts connections, which are then announced to the host."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable

from migrated.relay.ends import Post, Source
from migrated.relay.read_on_demand import OnDemand


class HomeListener(Source):
    """Accepts connections unless paused, and passes them to `accepted`.  Owns `sock` and makes it non-blocking."""

    def __init__(self, relay: int, sock: socket.socket, post: Post, accepted: Callable[[socket.socket], None]) -> None:
        self._sock = sock
        self._accepted = accepted
        self._prepare()
        super().__init__(relay, sock.fileno(), post, paused=True)

    def _prepare(self) -> None:
        os.set_blocking(self._sock.fileno(), False)

    def close(self) -> None:
        """Stop and close our descriptor."""
        super().close()
        self._sock.detach()

    def _read_once(self) -> bool:
        try:
            client, _ = self._sock.accept()
        except OSError:
            return False  # the client has given up
        self._accepted(client)
        return True


class SharedListener(OnDemand, HomeListener):
    """A listener that other processes at home share: accepts a connection only when the body waits for one.

    If the socket is blocking, all connections are left to the others: one of them could be faster, and accept(2) would
    then block the shim.
    """

    _is_left_to_others = False

    def _prepare(self) -> None:
        self._is_left_to_others = os.get_blocking(self._sock.fileno())

    def _may_read(self) -> bool:
        return not self._is_left_to_others and super()._may_read()

    def _has_input(self) -> bool:
        return True

    def _read_once(self) -> bool:
        self._take_wanted()
        return super()._read_once()
