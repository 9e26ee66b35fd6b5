"""Home's ends of the relays of unix sockets: connections, listeners and named datagram sockets."""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import socket
from functools import partial

from migrated.core.name_services import LOOKUP_SOCKET, NSCD_SOCKET
from migrated.linux.credentials import Credentials, acting_as
from migrated.probe.sockets.state import find_socket
from migrated.relay.datagram_ends import (
    AddressedSink,
    AddressedSource,
    SharedAddressedSource,
    address_of,
    name_if_addressed,
    sendto_address,
)
from migrated.relay.descriptor_channel import DescriptorChannel
from migrated.relay.home_end import NEW_SOCKET, HomeRelay, listens, peer_of, socket_of, type_of
from migrated.relay.home_table import HomeRelays
from migrated.relay.messages import Broken, Closed, EndOfInput
from migrated.relay.read_on_demand import SharedSocketSource
from migrated.relay.socket_ends import SocketSink, SocketSource
from migrated.resources.unix.listen_home import BACKLOG_PAUSE_S, HomeListener, SharedListener, connect_to
from migrated.resources.unix.messages import (
    AbstractNameConnected,
    ConnectionAccepted,
    IncomingUnixConnection,
    NameServiceConnected,
    OwnListenerConnected,
)
from migrated.wire.relay_spec import FIRST_NEW, LAST_NEW

_RELAYS_MAX = 1000
"""A placed job with so many open relays gets no further connection to a name service."""


class HomeSockets:
    """The unix sockets in `table`.  `sender`: the PID, user and group that receivers see (SO_PASSCRED)."""

    def __init__(self, table: HomeRelays, sender: tuple[int, int, int]) -> None:
        self._table = table
        self._sender = sender
        self._channel: DescriptorChannel | None = None

    def attach(self, channel: DescriptorChannel | None = None) -> None:
        """Create the source and sink of each socket.  Input stays paused.  `channel`: that of a local guest."""
        self._channel = channel
        for relay in self._table.of("unix"):
            self._attach_socket(relay)

    def announce_waiting(self) -> None:
        """Tell the guest again of the connections that the body has not accepted yet."""
        for relay in self._table.relays:
            if relay.is_waiting:
                self._announce(relay)

    def handle(self, message: AbstractNameConnected | OwnListenerConnected | ConnectionAccepted | Closed) -> None:
        """Act on a message of the guest.  One about an unknown relay is ignored."""
        relay = self._table.find(message.relay)
        match message:
            case AbstractNameConnected(relay=number, name=name):
                self._connect_abstract(number, name, name if message.with_sender else b"")
            case OwnListenerConnected():
                self._connect_own(message)
            case ConnectionAccepted() if relay is not None and relay.is_waiting:
                relay.listener = -1
                self._begin(relay)
            case Closed() if relay is not None and relay.is_waiting:
                self._table.release(relay)
            case Closed() if relay is not None and relay.source is not None and relay.is_socket:
                relay.is_closed = True
                relay.source.close()
                if relay.sink is not None:
                    relay.sink.leave()
                if relay.descriptor.fd < 0 and relay.is_finished:
                    self._table.release(relay)

    def has_name(self, name: bytes) -> bool:
        """Whether one of these sockets has this name."""
        return any(relay.own_name == name for relay in self._table.of("unix"))

    def _attach_socket(self, relay: HomeRelay) -> None:
        if relay.is_waiting:
            return
        if listens(relay.fd):
            listener = SharedListener if relay.is_shared else HomeListener
            relay.source = listener(
                relay.number, socket_of(relay.fd), self._table.post, partial(self._accepted, relay.number)
            )
            return
        source: type[SocketSource]
        if name_if_addressed(relay.fd):
            source = SharedAddressedSource if relay.is_shared else AddressedSource
        else:
            source = SharedSocketSource if relay.is_shared else SocketSource
            relay.attach_sink(self._socket_sink(relay))
        relay.source = source(
            relay.number,
            socket_of(relay.fd),
            self._table.post,
            _is_never,
            paused=True,
            call_home=None if _leads_to_nscd(relay) else self._table.call_home,
            channel=self._channel,
        )

    def _socket_sink(self, relay: HomeRelay) -> SocketSink:
        sock = socket_of(relay.fd)
        if not relay.address:
            return SocketSink(relay.number, sock, self._table.post, _is_never, self._sender)
        address = os.dup(relay.address) if isinstance(relay.address, int) else relay.address
        return AddressedSink(relay.number, sock, self._table.post, _is_never, self._sender, address, self._named)

    def _named(self, name: bytes) -> socket.socket | None:
        for relay in self._table.relays:
            if relay.is_socket and relay.fd >= 0 and type_of(relay.fd) == socket.SOCK_DGRAM and relay.own_name == name:
                return socket_of(relay.fd)
        return None

    def _accepted(self, listener: int, client: socket.socket) -> None:
        relay = self.keep(random.randrange(FIRST_NEW, LAST_NEW), client)
        relay.listener = listener
        self._announce(relay)

    def _announce(self, relay: HomeRelay) -> None:
        with socket_of(relay.fd) as sock:
            name = os.fsencode(sock.getpeername())
        self._table.post(IncomingUnixConnection(relay.number, relay.listener, peer_of(relay.fd), name))

    def keep(self, number: int, sock: socket.socket) -> HomeRelay:
        """Take over `sock`, to be relayed from the next `attach` on.  It is dropped if the body resumes before that."""
        relay = HomeRelay(number, NEW_SOCKET, sock.detach())
        self._table.relays.append(relay)
        return relay

    def add(
        self, number: int, sock: socket.socket, place: tuple[str, bytes] = ("", b""), address: int | bytes = b""
    ) -> None:
        """Start relaying a socket that the body has connected or bound while away.  Owns `sock` and `address`.

        `place` and `address` are as in HomeRelay.
        """
        relay = self.keep(number, sock)
        relay.place, relay.address = place, address
        self._begin(relay)

    def _begin(self, relay: HomeRelay) -> None:
        """Start relaying a new socket.  During a move it stays paused, or its input would go to the old host."""
        self._attach_socket(relay)
        if relay.source is not None and not self._table.is_paused:
            relay.source.resume()

    def _connect_own(self, message: OwnListenerConnected) -> None:
        listener = self._table.find(message.listener)
        try:
            if listener is None or listener.fd < 0:
                raise ConnectionRefusedError
            with socket_of(listener.fd) as listening:
                sock = connect_to(listening, Credentials(*self._sender[1:]))
        except BlockingIOError:
            asyncio.get_running_loop().call_later(BACKLOG_PAUSE_S, self._connect_own, message)
        except OSError:
            self._answer_connect(message.relay, None)
        else:
            self._answer_connect(message.relay, sock)

    def connect_name_service(self, message: NameServiceConnected, user: Credentials) -> None:
        """Connect a new relay as the user, or tell the host that there is no connection."""
        try:
            if not LOOKUP_SOCKET.fullmatch(message.path) or len(self._table.relays) >= _RELAYS_MAX:
                raise ConnectionRefusedError
            with acting_as(user), socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as sock:
                sock.connect(message.path)
                connected = socket_of(sock.fileno())
        except OSError:
            self._answer_connect(message.relay, None)
        else:
            self._answer_connect(message.relay, connected)

    def _answer_connect(self, relay: int, connected: socket.socket | None) -> None:
        """Tell the host that the relay is connected, or that there is no connection."""
        if connected is None:
            self._table.post(EndOfInput(relay=relay))
            self._table.post(Broken(relay=relay))
        else:
            self.add(relay, connected)
            self._table.post(ConnectionAccepted(relay=relay))

    def _connect_abstract(self, number: int, name: bytes, address: bytes) -> None:
        """Connect a relay to an abstract name.  If that is gone, the error is reported at the first send."""
        if name.startswith(b"\0") and not self.connect(number, name):
            sock = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
            with contextlib.suppress(OSError):
                sock.connect(name)
            self.add(number, sock, address=address)
            self._table.post(ConnectionAccepted(relay=number))

    def connect_to_socket(self, number: int, inode: int) -> None:
        """As `connect`, to the named socket with this inode, unless that has been closed."""
        if (peer := find_socket(inode)) is not None:
            with peer:
                self.connect(number, sendto_address(address := address_of(peer)))
            if isinstance(address, int):
                os.close(address)

    def connect(self, number: int, to: str | bytes) -> bool:
        """Connect a relay's socket, as the body has connected its own.  False if there is no such relay."""
        relay = self._table.find(number)
        if relay is not None:
            with socket_of(relay.fd) as sock, contextlib.suppress(OSError):  # the peer has gone
                sock.connect(to)
        return relay is not None


def _leads_to_nscd(relay: HomeRelay) -> bool:
    """Such a connection ends when nscd passes its cache, which the client takes for a cache that is not shared."""
    return bool(NSCD_SOCKET.fullmatch(os.fsdecode(relay.paths[1])))


def _is_never() -> bool:
    """Always False.  The `is_gone` callback at home: the host need not know if a peer has closed or only shut down."""
    return False
