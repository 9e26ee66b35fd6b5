"""Gives a returning process new TCP connections in place of those for which home has no equal socket.

No system call can put unread data back into a real socket, and a connection that the body has made with itself has no
real socket.  The new connections have the old addresses, each in a network namespace of its own.  If the peer is
outside the tree, the shim joins the far end to the real socket until the connection ends.  A client that the tree has
not accepted yet connects to the real listener again.
"""

import asyncio
import contextlib
import os
import socket
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import AbstractContextManager
from functools import partial
from typing import Final

from migrated.linux.credentials import Credentials, acting_as
from migrated.linux.queues import disconnect_socket
from migrated.linux.socket_options import Option, set_options
from migrated.probe.sockets.state import OpenSocket
from migrated.relay.home_end import socket_of
from migrated.resources.inet.addresses import UnacceptedConnection
from migrated.resources.inet.home_network import HomeNetwork
from migrated.resources.inet.messages import ConnectionEnd, PeerPlace
from migrated.resources.inet.namespaces import closed_namespace
from migrated.resources.inet.replacement.own_calls import family_of, room_for
from migrated.resources.inet.splice import SplicedConnection
from omprotocol.timeouts import scaled

IP_FREEBIND: Final = 15
_TIMEOUT_S: Final = scaled(5.0)


class NewConnections:
    """Those of one restore in place.  Only `call_listeners` and `joins` have an effect on the old ones.

    `namespace_for` enters the network namespace of the tree's listener for a port.
    """

    def __init__(
        self,
        ends: Mapping[str, ConnectionEnd],
        network: HomeNetwork,
        user: Credentials,
        namespace_for: Callable[[int], AbstractContextManager[None]],
    ) -> None:
        self._namespace_for = namespace_for
        self._ends, self._network, self._user = ends, network, user
        self._opened = contextlib.ExitStack()
        self.made: dict[str, socket.socket] = {}
        """The new sockets, by the /proc/PID/fd link of the body's."""
        self._joined: dict[SplicedConnection, socket.socket] = {}
        """The far end of the new connection that takes the place of each old one."""

    def socket_for(self, link: str) -> socket.socket | None:
        """The socket to replace that of the body; None if there can be none.  Raises OSError."""
        if link not in self.made and (end := self._ends.get(link)) is not None:
            self._make(link, end)
        return self.made.get(link)

    def bound_at_home(self, link: str, found: OpenSocket, options: list[Option]) -> socket.socket:
        """The socket to replace one that is bound, but neither listens nor is connected.  Raises OSError."""
        with acting_as(self._user):
            sock = self._opened.enter_context(socket.socket(found.family))
            set_options(sock, options)
            try:
                sock.bind(found.local)
            except OSError:  # the port is in use at home; a process that had asked for its number would be here already
                sock.bind((found.local[0], 0))
        self.made[link] = sock
        return sock

    def _make(self, link: str, end: ConnectionEnd) -> None:
        if end.peer is PeerPlace.UNACCEPTED:
            with self._namespace_for(end.found.remote[1]), acting_as(self._user):
                self.made[link] = self._opened.enter_context(socket.socket(end.found.family))
        elif end.peer is PeerPlace.CLOSED:
            self.made[link], far = self._pair(end.found)
            fill(far, end.unread, is_last=not end.is_reset)
            if end.is_reset:
                disconnect_socket(far)
            else:
                fill(self.made[link], b"", is_last=end.is_shut)
        elif end.peer is PeerPlace.TREE and (other := self._ends.get(end.peer_link)) is not None:
            self.made[link], self.made[end.peer_link] = near, far = self._pair(end.found, other.found)
            fill(far, end.unread, is_last=other.is_shut)
            fill(near, other.unread, is_last=end.is_shut)
        elif end.peer is PeerPlace.HOME and (old := self._network.replaceable(end)) is not None:
            self.made[link], self._joined[old[0]] = near, far = self._pair(end.found)
            fill(far, old[1], is_last=end.received is not None and end.received.has_ended)
            fill(near, b"", is_last=end.is_shut)

    def _pair(self, near: OpenSocket, far: OpenSocket | None = None) -> tuple[socket.socket, socket.socket]:
        """A connection with the addresses of `near`.  A closed socket has forgotten its peer, and gets any."""
        remote = near.remote if near.remote[1] else (near.local[0], 0)
        with closed_namespace():  # one for each, since a tree may have both ends of a connection through home
            listener = self._bound(*((near.family, remote) if far is None else (far.family, far.local)))
            client = self._bound(near.family, near.local)
        with listener:
            listener.listen()
            client.connect((remote[0], listener.getsockname()[1]))
            server = self._opened.enter_context(listener.accept()[0])
        for sock in (client, server):
            sock.setblocking(False)
            os.fchown(sock.fileno(), self._user.uid, self._user.gid)
        return client, server

    def _bound(self, family: int, address: tuple[str, int]) -> socket.socket:
        sock = self._opened.enter_context(socket.socket(family))
        sock.settimeout(_TIMEOUT_S)
        sock.setsockopt(socket.SOL_IP, IP_FREEBIND, 1)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.bind(address)
        return sock

    def call_listeners(self, calls: Iterable[tuple[str, UnacceptedConnection]]) -> None:
        """Repeat these `ConnectionEnds.own_calls`.  This cannot be undone.  Raises OSError."""
        for link, call in calls:
            if (sock := self.made.get(link)) is not None:
                local, remote = self._ends[link].found.local, self._ends[link].found.remote
            else:
                with self._namespace_for(call.local[1]), acting_as(self._user):
                    sock = self._opened.enter_context(socket.socket(family_of(call.local)))
                local, remote = call.remote, call.local
            sock.settimeout(_TIMEOUT_S)
            with contextlib.suppress(OSError), acting_as(self._user):  # the port is in use at home, so it gets another
                sock.bind(local)
            sock.connect(remote)
            fill(sock, call.data, is_last=call.has_ended)

    def joins(self) -> list[Callable[[], Awaitable[None]]]:
        """The process is at home, and the proxy about to be closed: the tasks that go on forwarding."""
        return [
            partial(join, far.dup(), socket_of(old.outer.fileno()), old.unforwarded_output())
            for old, far in self._joined.items()
            if not old.ended
        ]

    def close(self) -> None:
        """Close the shim's descriptors."""
        self._opened.close()


def fill(sock: socket.socket, data: bytes, *, is_last: bool) -> None:
    """Queue all of `data`, and with `is_last` end of file."""
    if data and (count := sock.send(data)) < len(data):
        with room_for(sock, data):
            sock.sendall(data[count:])
    if is_last:
        sock.shutdown(socket.SHUT_WR)


async def join(far: socket.socket, real: socket.socket, output: bytes = b"") -> None:
    """Forward between the two, beginning with `output` for the real socket.  Owns both."""
    ended = asyncio.Event()
    with contextlib.closing(SplicedConnection(real, far, lambda _: ended.set(), front=(output, False))) as stream:
        stream.resume()
        await ended.wait()
