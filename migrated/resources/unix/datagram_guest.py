"""Datagram sockets of the body to which anybody may send: what home has got for them is sent to them here.

The body's socket has the name that it has at home, but not its place: whoever calls that, also the body itself, sends
through a door to home, and the datagram comes from there like any other.  Only abstract names are this node's own.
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

from migrated.probe.socket_state import find_socket
from migrated.probe.unix_diag import OPEN_FILE
from migrated.relay.datagram_ends import AddressedSink, address_of
from migrated.relay.ends import Post
from migrated.relay.guest_end import GuestRelay
from migrated.relay.messages import Closed
from migrated.relay.socket_ends import room_to_send
from migrated.relay.socket_pairs import JailSockets
from migrated.resources.unix.connect_guest import GuestDoors
from migrated.resources.unix.messages import Claim, Listens
from migrated.resources.unix.unreachable_names import HiddenNames
from migrated.wire.relay_spec import FIRST_NEW, LAST_NEW, RelaySpec
from omprotocol.timeouts import scaled

_SENDERS_MAX = 64
_CLAIM_S = scaled(3.0)
_NOBODY = 65534
"""Whose word it is for whoever asks (SO_PASSCRED): home does not know."""


class GuestDatagrams:
    """Those of one guest; `relays`: all of its relays by number.  `directory`: to be made, and ours alone; `doors`: for
    abstract names of home.
    """

    def __init__(
        self,
        sockets: JailSockets,
        relays: dict[int, GuestRelay],
        directory: Path,
        post: Post,
        doors: GuestDoors,
    ) -> None:
        self._sockets = sockets
        self._relays = relays
        self._post = post
        self._doors = doors
        self.hidden = HiddenNames(directory)
        self._senders: OrderedDict[bytes, socket.socket] = OrderedDict()
        self._inodes: dict[int, int] = {}
        self._claims: dict[bytes, asyncio.Future[int]] = {}
        self.unknown: set[int] = set()
        """Relays that home does not have, as the body's socket could not have its name there."""

    def make(self, spec: RelaySpec) -> socket.socket:
        """The body's socket.  Raises OSError."""
        sock = self._sockets.one(socket.SOCK_DGRAM)
        self._bind(sock, spec.name)
        return sock

    def connect(self, relay: GuestRelay, body: socket.socket) -> None:
        """Send what home says to `body`.  Raises OSError."""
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

    async def claim(self, name: bytes) -> None:
        """Have this abstract name at home for a socket that is to get it.  Raises OSError as bind(2) does there."""
        if name not in self._claims:
            self._claims[name] = asyncio.get_running_loop().create_future()
            self._post(Claim(name=name))
        error = errno.EADDRNOTAVAIL
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_CLAIM_S):
                error = await asyncio.shield(self._claims[name])
        if error:
            raise OSError(error, os.strerror(error))
        self._doors.give_up(name)

    def claimed(self, name: bytes, error: int) -> None:
        """The answer of home."""
        claim = self._claims.pop(name, None)
        if claim is not None:
            claim.set_result(error)

    def begins(self, sock: socket.socket) -> None:
        """The body has just given `sock` a name: home is to have one of that name.  Raises OSError."""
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
        self._post(Listens(relay=number, file=inode, backlog=0, directory="", name=name, type=sock.type))

    def connected(self) -> dict[int, int]:
        """Those that the body has connected since it has them here: relay -> inode of the peer."""
        known = self._sockets.known() if self._inodes else {}
        return {
            relay: known[inode].peer for relay, inode in self._inodes.items() if inode in known and known[inode].peer
        }

    def reason_to_stay(self) -> str:
        """Why the (stopped) body cannot go on to another node; empty when it can.  Raises OSError."""
        if self.unknown & set(self._inodes):
            return "it has a datagram socket with a name that it cannot have at home"
        own = set(self._inodes.values())
        if self.connected() or (own and any(one.peer in own for one in self._sockets.known().values())):
            return "it has connected a datagram socket that has a name, or one of its own with that"
        return ""

    def has_unread(self) -> bool:
        """Whether the body has still to read what home has sent."""
        relays = [self._relays[number] for number in self._inodes]
        return any(
            (relay.sink is not None and not relay.sink.is_written)
            or (relay.is_filled is not None and relay.is_filled())
            for relay in relays
        )

    def tend(self) -> None:
        """Tell home which of them the body has closed."""
        known = self._sockets.known() if self._inodes else {}
        for relay in [relay for relay, inode in self._inodes.items() if inode not in known]:
            del self._inodes[relay]
            self._post(Closed(relay=relay))

    def close(self) -> None:
        """Send no more."""
        self.hidden.close()
        while self._senders:
            self._senders.popitem()[1].close()

    def _is_filled(self, inode: int) -> bool:
        found = self._sockets.known().get(inode)
        return found is not None and found.waiting > 0

    def _is_closed(self, inode: int) -> bool:
        return inode not in self._sockets.known()

    def _peer_of(self, inode: int) -> socket.socket | None:
        """A door, which is ours, or at home anybody's socket."""
        return find_socket(self._sockets.peer_of(inode))

    def _named(self, name: bytes) -> socket.socket | None:
        if name.startswith(b"\0"):
            if (door := self._doors.named(name)) is not None:
                return door.dup()
            return next((find_socket(one.inode) for one in self._sockets.known().values() if one.name == name), None)
        if name not in self._senders:
            sock = self._sender()
            self._bind(sock, name)
            self._senders[name] = sock
            if len(self._senders) > _SENDERS_MAX:
                self._senders.popitem(last=False)[1].close()  # what it has sent keeps its name
        self._senders.move_to_end(name)
        return self._senders[name].dup()

    def _sender(self) -> socket.socket:
        sock = self._sockets.one(socket.SOCK_DGRAM)
        room_to_send(sock)
        return sock

    def _bind(self, sock: socket.socket, name: bytes) -> None:
        if name.startswith(b"\0"):
            sock.bind(name)
        else:
            self.hidden.bind(sock, name)
