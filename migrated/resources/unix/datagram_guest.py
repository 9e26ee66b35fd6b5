"""Delivers datagrams from home to the body's named, unconnected datagram sockets.

The body's socket reports the same name as at home, but is not reachable at that path.  Every sender, even the body
itself, goes through a proxy to home, and the datagram is relayed back like any other.  Only abstract names are really
bound on the host.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import fcntl
import os
import random
import socket
from collections import OrderedDict
from functools import partial
from pathlib import Path

from migrated.core.reasons.staying import Why
from migrated.probe.sockets.state import find_socket
from migrated.probe.sockets.unix_diag import OPEN_FILE
from migrated.relay.datagram_ends import AddressedSink, address_of
from migrated.relay.ends import Post
from migrated.relay.guest_end import GuestRelay
from migrated.relay.messages import Closed
from migrated.relay.socket_ends import enlarge_send_buffer
from migrated.relay.socket_pairs import JailSockets
from migrated.resources.unix.connect_guest import GuestProxies
from migrated.resources.unix.messages import BindRequest, Listening
from migrated.resources.unix.unreachable_names import UnreachableNames
from migrated.wire.relay_spec import FIRST_NEW, LAST_NEW, RelaySpec
from omprotocol.timeouts import scaled

_SENDERS_MAX = 64
_CLAIM_S = scaled(3.0)
_NOBODY = 65534
"""The sender's user and group for SO_PASSCRED, since home does not know the real ones."""


class GuestDatagrams:
    """The named datagram sockets of one guest.

    `relays`: all its relays, by number.  `directory`: a private directory to create.  `proxies`: provides the senders
    for home's abstract names.
    """

    def __init__(
        self,
        sockets: JailSockets,
        relays: dict[int, GuestRelay],
        directory: Path,
        post: Post,
        proxies: GuestProxies,
    ) -> None:
        self._sockets = sockets
        self._relays = relays
        self._post = post
        self._proxies = proxies
        self.hidden = UnreachableNames(directory)
        self._senders: OrderedDict[bytes, socket.socket] = OrderedDict()
        self._inodes: dict[int, int] = {}
        self._claims: dict[bytes, asyncio.Future[int]] = {}
        self.unknown: set[int] = set()
        """Relays that home does not have, because the socket's name could not be bound there."""

    def make(self, spec: RelaySpec) -> socket.socket:
        """Create and bind the body's socket.  Raises OSError."""
        sock = self._sockets.one(socket.SOCK_DGRAM)
        self._bind(sock, spec.name)
        return sock

    def connect(self, relay: GuestRelay, body: socket.socket) -> None:
        """Deliver the relay's datagrams to the socket `body`.  Raises OSError."""
        self._inodes[relay.spec.relay] = inode = os.fstat(body.fileno()).st_ino
        relay.is_filled = partial(self._is_filled, inode)
        relay.sink = AddressedSink(
            relay.spec.relay,
            self._sender(),
            self._post,
            partial(self._is_closed, inode),
            (os.getpid(), _NOBODY, _NOBODY),
            address_of(body),
            self._named,
            partial(self._peer_of, inode),
        )

    async def claim(self, name: bytes, kind: int = socket.SOCK_DGRAM) -> None:
        """Send a BindRequest before the body gets this abstract name.  Raises the OSError of home's bind(2)."""
        if name not in self._claims:
            self._claims[name] = asyncio.get_running_loop().create_future()
            self._post(BindRequest(name=name, type=kind))
        error = errno.EADDRNOTAVAIL if kind == socket.SOCK_DGRAM else 0
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_CLAIM_S):
                error = await asyncio.shield(self._claims[name])
        if error:
            raise OSError(error, os.strerror(error))
        if kind == socket.SOCK_DGRAM:
            self._proxies.give_up(name)

    def claimed(self, name: bytes, error: int) -> None:
        """Home has answered a `claim`."""
        claim = self._claims.pop(name, None)
        if claim is not None:
            claim.set_result(error)

    def register(self, sock: socket.socket) -> None:
        """The body has just bound `sock`: start a relay, and have home bind the same name.  Raises OSError."""
        name, inode = os.fsencode(sock.getsockname()), 0
        if not name.startswith(b"\0"):
            file = fcntl.ioctl(sock, OPEN_FILE)
            inode = os.fstat(file).st_ino
            os.close(file)
        number = random.randrange(FIRST_NEW, LAST_NEW)
        link = f"socket:[{os.fstat(sock.fileno()).st_ino}]"
        spec = RelaySpec(number, link, "unix", inward=True, outward=True, socket_type=sock.type, name=name)
        self._relays[number] = relay = GuestRelay(spec, -1, link)
        self.connect(relay, sock)
        self._post(Listening(relay=number, file=inode, backlog=0, directory="", name=name, type=sock.type))

    def connected(self) -> dict[int, int]:
        """The sockets that the body has connected on this host: relay number -> inode of the peer."""
        known = self._sockets.known() if self._inodes else {}
        return {
            relay: known[inode].peer for relay, inode in self._inodes.items() if inode in known and known[inode].peer
        }

    def reason_to_stay(self) -> str:
        """Why the stopped body cannot move to another node; empty if it can.  Raises OSError."""
        if self.unknown & set(self._inodes):
            return Why.DATAGRAM_NAME_TAKEN()
        own = set(self._inodes.values())
        if self.connected() or (own and any(one.peer in own for one in self._sockets.known().values())):
            return Why.DATAGRAM_CONNECTED()
        return ""

    def report_closed(self) -> None:
        """Tell home which of these sockets the body has closed."""
        known = self._sockets.known() if self._inodes else {}
        for relay in [relay for relay, inode in self._inodes.items() if inode not in known]:
            del self._inodes[relay]
            self._post(Closed(relay=relay))

    def close(self) -> None:
        """Close the sockets used for sending."""
        self.hidden.close()
        while self._senders:
            self._senders.popitem()[1].close()

    def _is_filled(self, inode: int) -> bool:
        found = self._sockets.known().get(inode)
        return found is not None and found.waiting > 0

    def _is_closed(self, inode: int) -> bool:
        return inode not in self._sockets.known()

    def _peer_of(self, inode: int) -> socket.socket | None:
        """A copy of the socket's peer: a proxy or, for a local guest, any socket at home."""
        return find_socket(self._sockets.peer_of(inode))

    def _named(self, name: bytes) -> socket.socket | None:
        if name.startswith(b"\0"):
            if (proxy := self._proxies.named(name)) is not None:
                return proxy.dup()
            return next((find_socket(one.inode) for one in self._sockets.known().values() if one.name == name), None)
        if name not in self._senders:
            sock = self._sender()
            self._bind(sock, name)
            self._senders[name] = sock
            if len(self._senders) > _SENDERS_MAX:
                self._senders.popitem(last=False)[1].close()  # its queued datagrams keep the sender's name
        self._senders.move_to_end(name)
        return self._senders[name].dup()

    def _sender(self) -> socket.socket:
        sock = self._sockets.one(socket.SOCK_DGRAM)
        enlarge_send_buffer(sock)
        return sock

    def _bind(self, sock: socket.socket, name: bytes) -> None:
        if name.startswith(b"\0"):
            sock.bind(name)
        else:
            self.hidden.bind(sock, name)
