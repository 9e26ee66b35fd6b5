"""Forwards connections that home has accepted to the body, by connecting to it from the proxy namespace.

A connection that the body has not accepted when it is frozen does not move with it.  It is opened again after the move,
with all the data that the client has sent.
"""

import asyncio
import socket
from collections.abc import Callable
from dataclasses import dataclass

from migrated.core.ip_packets import Address
from migrated.resources.inet.addresses import BoundSocket
from migrated.resources.inet.proxy_namespace import ProxyNamespace, normalize_address
from migrated.resources.inet.splice import reset_on_close


@dataclass
class IncomingConnection:
    """A connection from the client `caller`, which home has accepted as `outer`.

    `place` is the port that accepted it, and accepts no more until this one has reached the body; it is None for a
    connection that is opened again.  For `front`, see SplicedConnection.
    """

    outer: socket.socket
    caller: Address
    place: BoundSocket | None = None
    front: tuple[bytes, bool] = (b"", False)


class IncomingConnections:
    """The connections on their way to one body.

    `on_joined` gets each established connection with its socket in the proxy namespace.  `on_over` gets the accepting
    port when an attempt has ended, successfully or not.
    """

    def __init__(
        self,
        world: Callable[[], ProxyNamespace],
        on_joined: Callable[[socket.socket, IncomingConnection], None],
        on_over: Callable[[BoundSocket], None],
    ) -> None:
        self._namespace = world
        self._on_joined = on_joined
        self._on_over = on_over
        self._connecting: dict[socket.socket, IncomingConnection] = {}
        self._waiting: list[IncomingConnection] = []

    @property
    def are_settled(self) -> bool:
        """Whether no connection attempt is in progress."""
        return not self._connecting

    @property
    def waiting(self) -> list[IncomingConnection]:
        """Those that are queued for `resume`.  Those that had reached the body come first."""
        return sorted(self._waiting, key=lambda call: call.place is not None)

    def make(self, call: IncomingConnection) -> None:
        """Start connecting to the body.  Takes ownership of the client's socket."""
        call.outer.setblocking(False)
        try:
            inner = self._namespace().call(call.caller, normalize_address(call.outer.getsockname()))
        except OSError:
            call.outer.close()  # the client is gone, or its address cannot be bound
            self._release_port(call)
            return
        self._connecting[inner] = call
        asyncio.get_running_loop().add_writer(inner.fileno(), self._connect_finished, inner)

    def wait(self, call: IncomingConnection) -> None:
        """Connect to the body at the next `resume`.  Takes ownership of the client's socket."""
        self._waiting.append(call)

    def withdraw(self) -> None:
        """The body is stopped: abort the attempts in progress, and queue them for `resume`."""
        for inner, call in list(self._connecting.items()):
            self._forget(inner)
            reset_on_close(inner)
            inner.close()
            self._waiting.append(call)

    def resume(self) -> None:
        """The body runs: start the queued connections."""
        waiting, self._waiting = self.waiting, []
        for call in waiting:
            self.make(call)

    def close(self) -> None:
        """Close all pending connections."""
        self.withdraw()
        for call in self._waiting:
            call.outer.close()
        self._waiting.clear()

    def _connect_finished(self, inner: socket.socket) -> None:
        call = self._forget(inner)
        self._release_port(call)
        if inner.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            reset_on_close(call.outer)
            inner.close()
            call.outer.close()
        else:
            self._on_joined(inner, call)

    def _forget(self, inner: socket.socket) -> IncomingConnection:
        asyncio.get_running_loop().remove_writer(inner.fileno())
        return self._connecting.pop(inner)

    def _release_port(self, call: IncomingConnection) -> None:
        if call.place is not None:
            self._on_over(call.place)
