"""Calls to a body away that home has accepted for it: each becomes one in the world, until the body's machine has it.

A call that the body has not accepted when it is stopped does not travel with it.  It is made once more where the body
goes on, with all that the caller has said.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from dataclasses import dataclass

from migrated.core.addresses import BoundSocket
from migrated.core.ip_packets import Address
from migrated.resources.inet.proxy_namespace import World, plain
from migrated.resources.inet.splice import break_off


@dataclass
class Call:
    """One of them.  `place`: where home has accepted it, which takes no other call before this one has arrived; None
    when it is made once more.  `front`: as for a Stream.
    """

    outer: socket.socket
    caller: Address
    place: BoundSocket | None = None
    front: tuple[bytes, bool] = (b"", False)


class IncomingCalls:
    """Those of one process.  `on_joined` gets the two ends of each that has arrived, `on_over` its place."""

    def __init__(
        self,
        world: Callable[[], World],
        on_joined: Callable[[socket.socket, Call], None],
        on_over: Callable[[BoundSocket], None],
    ) -> None:
        self._world = world
        self._on_joined = on_joined
        self._on_over = on_over
        self._under_way: dict[socket.socket, Call] = {}
        self._waiting: list[Call] = []

    @property
    def are_settled(self) -> bool:
        """None is under way."""
        return not self._under_way

    def make(self, call: Call) -> None:
        """Call the body.  Owns its socket."""
        call.outer.setblocking(False)
        try:
            inner = self._world().call(call.caller, plain(call.outer.getsockname()))
        except OSError:
            call.outer.close()  # the caller has an address that nobody can have, or is gone
            self._is_over(call)
            return
        self._under_way[inner] = call
        asyncio.get_running_loop().add_writer(inner.fileno(), self._taken, inner)

    def wait(self, call: Call) -> None:
        """Call the body at the next `resume`.  Owns its socket."""
        self._waiting.append(call)

    def withdraw(self) -> None:
        """The body is stopped: what is still under way is to be made again."""
        for inner, call in list(self._under_way.items()):
            self._forget(inner)
            break_off(inner)
            inner.close()
            self._waiting.append(call)

    def resume(self) -> None:
        """The body runs: make the calls that wait."""
        waiting, self._waiting = self._waiting, []
        for call in waiting:
            self.make(call)

    def close(self) -> None:
        """End them all."""
        self.withdraw()
        for call in self._waiting:
            call.outer.close()
        self._waiting.clear()

    def _taken(self, inner: socket.socket) -> None:
        call = self._forget(inner)
        self._is_over(call)
        if inner.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            break_off(call.outer)
            inner.close()
            call.outer.close()
        else:
            self._on_joined(inner, call)

    def _forget(self, inner: socket.socket) -> Call:
        asyncio.get_running_loop().remove_writer(inner.fileno())
        return self._under_way.pop(inner)

    def _is_over(self, call: Call) -> None:
        if call.place is not None:
            self._on_over(call.place)
