"""Gives a returning process a new TCP listener in place of one whose clients home has accepted and the body has not.

No system call can put a connection back into a listener's queue, and a second one from the client's address cannot be
made in home's network namespace.  So the new listener is in a namespace in which every address is local.  Until the
process closes it, the shim accepts on the real listener, and connects to the new one from each client's address.
"""

import asyncio
import contextlib
import os
import socket
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from functools import partial
from typing import Final

from migrated.core.ip_packets import Address
from migrated.linux.credentials import Credentials
from migrated.linux.netns import inside, open_current
from migrated.linux.poll import until_readable
from migrated.linux.socket_options import Option, set_options
from migrated.linux.tcp_info import tcp_info
from migrated.probe.sockets.state import LISTENING, OpenSocket
from migrated.relay.holders import Holders
from migrated.relay.home_end import socket_of
from migrated.resources.inet.accepted import IncomingConnection
from migrated.resources.inet.home_network import HomeNetwork
from migrated.resources.inet.namespaces import closed_namespace
from migrated.resources.inet.proxy_namespace import family_of, normalize_address
from migrated.resources.inet.replacement.new_connections import IP_FREEBIND, fill, join
from migrated.resources.inet.splice import reset_on_close
from omprotocol.timeouts import scaled

_TIMEOUT_S: Final = scaled(5.0)
_FAILED_PAUSE_S: Final = 0.05


class NewListeners:
    """Those of one restore in place, for the ports of these `clients`.  Only `joins` has an effect on the old ones."""

    def __init__(self, clients: list[IncomingConnection], network: HomeNetwork, user: Credentials) -> None:
        self.clients, self._network, self._user = clients, network, user
        self._ports = {client.outer.getsockname()[1] for client in clients}
        self._opened = contextlib.ExitStack()
        self._made: dict[str, tuple[Address, socket.socket]] = {}
        self._far_ends: list[tuple[socket.socket, socket.socket]] = []
        self._namespace = -1
        if clients:
            with closed_namespace():
                self._namespace = open_current()
            self._opened.callback(os.close, self._namespace)

    def replaces(self, found: OpenSocket) -> bool:
        """Whether the body's socket is one of these listeners."""
        return found.state == LISTENING and found.local[1] in self._ports

    def namespace_for(self, port: int) -> AbstractContextManager[None]:
        """Enter the network namespace in which the tree will listen on this port."""
        return inside(self._namespace) if port in self._ports else contextlib.nullcontext()

    def socket_for(self, link: str, found: OpenSocket, options: list[Option]) -> socket.socket:
        """The listener to replace that of the body.  Raises OSError."""
        if link not in self._made:
            with inside(self._namespace):
                sock = self._opened.enter_context(socket.socket(found.family))
            os.fchown(sock.fileno(), self._user.uid, self._user.gid)
            set_options(sock, options)
            sock.setsockopt(socket.SOL_IP, IP_FREEBIND, 1)
            sock.bind(found.local)
            sock.setsockopt(socket.SOL_IP, IP_FREEBIND, 0)
            sock.listen(len(self.clients) + sum(backlog_of(one) for one, _ in self._network.listeners(found.local)))
            self._made[link] = found.local, sock
        return self._made[link][1]

    def requeue_clients(self) -> None:
        """Connect to the new listeners for each client, and repeat its data.  Raises OSError."""
        for client in self.clients:
            far = self._opened.enter_context(_bound(self._namespace, client.caller))
            far.settimeout(_TIMEOUT_S)
            with contextlib.suppress(ConnectionRefusedError):  # the body has just closed its listener
                far.connect(normalize_address(client.outer.getsockname()))
                fill(far, client.front[0], is_last=client.front[1])
                self._far_ends.append((far, client.outer))
            far.setblocking(False)

    def joins(self) -> list[Callable[[], Awaitable[None]]]:
        """The process is at home, and the proxy about to be closed: the tasks that go on forwarding."""
        joins: list[Callable[[], Awaitable[None]]] = [
            partial(join, far.dup(), socket_of(real.fileno())) for far, real in self._far_ends
        ]
        for local, new in dict(self._made.values()).items():
            for real, is_shared in self._network.listeners(local):
                holders = Holders(new.fileno(), is_on_demand=is_shared)
                joins.append(partial(_serve, socket_of(real.fileno()), os.dup(self._namespace), holders))
        return joins

    def close(self) -> None:
        """Close the shim's descriptors."""
        self._opened.close()


def backlog_of(listener: socket.socket) -> int:
    """The backlog that listen(2) has given a TCP socket."""
    return tcp_info(listener).sacked


def _bound(namespace: int, caller: Address) -> socket.socket:
    with inside(namespace), contextlib.ExitStack() as on_error:
        sock = on_error.enter_context(socket.socket(family_of(caller), socket.SOCK_STREAM | socket.SOCK_NONBLOCK))
        sock.setsockopt(socket.SOL_IP, IP_FREEBIND, 1)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.bind(caller)
        on_error.pop_all()
    return sock


async def _serve(real: socket.socket, namespace: int, holders: Holders) -> None:
    """Forward the clients of `real` while the new listener has `holders`.  Owns `real` and `namespace`."""

    async def accept() -> None:
        while not (holders.is_on_demand and os.get_blocking(real.fileno())):  # it would hang if others are faster
            await until_readable(real.fileno())
            if holders.is_on_demand:
                await holders.until_waiting()
            try:
                tasks.create_task(join(*await _next_client(real, namespace)))
            except OSError:
                await asyncio.sleep(_FAILED_PAUSE_S)

    async with asyncio.TaskGroup() as tasks:
        with real:
            accepting = tasks.create_task(accept())
            await holders.until_gone()
            accepting.cancel()
            await asyncio.wait({accepting})
        os.close(namespace)


async def _next_client(real: socket.socket, namespace: int) -> tuple[socket.socket, socket.socket]:
    """Accept a client.  Returns its new connection and its real one.  Raises OSError."""
    outer, caller = real.accept()
    with contextlib.ExitStack() as on_error:
        on_error.callback(reset_on_close, on_error.enter_context(outer))
        far = on_error.enter_context(_bound(namespace, normalize_address(caller)))
        await asyncio.get_running_loop().sock_connect(far, normalize_address(outer.getsockname()))
        on_error.pop_all()
    return far, outer
