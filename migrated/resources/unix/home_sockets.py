"""Home's ends of the relays of unix sockets: connections and listeners."""

import os
import random
import socket
from functools import partial

from migrated.core.name_services import NSCD_SOCKET
from migrated.relay.home_end import NEW_SOCKET, HomeRelay, listens, peer_of, socket_of
from migrated.relay.home_table import HomeRelays
from migrated.relay.messages import Closed
from migrated.relay.read_on_demand import SharedSocketSource
from migrated.relay.socket_ends import SocketSink, SocketSource
from migrated.resources.unix.listen_home import HomeListener, SharedListener
from migrated.resources.unix.messages import (
    ConnectionAccepted,
    IncomingUnixConnection,
)
from migrated.wire.relay_spec import FIRST_NEW, LAST_NEW


class HomeSockets:
    """The unix sockets in `table`.  `sender`: the PID, user and group that receivers see (SO_PASSCRED)."""

    def __init__(self, table: HomeRelays, sender: tuple[int, int, int]) -> None:
        self._table = table
        self._sender = sender

    def attach(self) -> None:
        """Create the source and sink of each socket.  Input stays paused."""
        for relay in self._table.of("unix"):
            self._attach_socket(relay)

    def announce_waiting(self) -> None:
        """Tell the guest again of the connections that the body has not accepted yet."""
        for relay in self._table.relays:
            if relay.is_waiting:
                self._announce(relay)

    def handle(self, message: ConnectionAccepted | Closed) -> None:
        """Act on a message of the guest.  One about an unknown relay is ignored."""
        relay = self._table.find(message.relay)
        match message:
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

    def _attach_socket(self, relay: HomeRelay) -> None:
        if relay.is_waiting:
            return
        if listens(relay.fd):
            listener = SharedListener if relay.is_shared else HomeListener
            relay.source = listener(
                relay.number, socket_of(relay.fd), self._table.post, partial(self._accepted, relay.number)
            )
            return
        relay.attach_sink(SocketSink(relay.number, socket_of(relay.fd), self._table.post, _is_never, self._sender))
        source = SharedSocketSource if relay.is_shared else SocketSource
        relay.source = source(
            relay.number,
            socket_of(relay.fd),
            self._table.post,
            _is_never,
            paused=True,
            call_home=None if _leads_to_nscd(relay) else self._table.call_home,
        )
        relay.source.join(self._table.inputs)

    def _accepted(self, listener: int, client: socket.socket) -> None:
        relay = self._keep(random.randrange(FIRST_NEW, LAST_NEW), client)
        relay.listener = listener
        self._announce(relay)

    def _announce(self, relay: HomeRelay) -> None:
        self._table.post(_incoming(relay))

    def accept_all(self, listener: HomeRelay) -> list[IncomingUnixConnection]:
        """Empty the backlog of a listener that is not paused.  Returns all that the body has yet to accept there."""
        assert listener.source is not None
        listener.source.drain()
        return [_incoming(one) for one in self._table.relays if one.is_waiting and one.listener == listener.number]

    def _keep(self, number: int, sock: socket.socket) -> HomeRelay:
        relay = HomeRelay(number, NEW_SOCKET, sock.detach())
        self._table.relays.append(relay)
        return relay

    def add(self, number: int, sock: socket.socket) -> None:
        """Start relaying a connection that the body has made while away.  Owns `sock`."""
        self._begin(self._keep(number, sock))

    def _begin(self, relay: HomeRelay) -> None:
        """Start relaying a new socket.  During a move it stays paused, or its input would go to the old host."""
        self._attach_socket(relay)
        if relay.source is not None and not self._table.is_paused:
            relay.source.resume()


def _incoming(relay: HomeRelay) -> IncomingUnixConnection:
    with socket_of(relay.fd) as sock:
        return IncomingUnixConnection(relay.number, relay.listener, peer_of(relay.fd), os.fsencode(sock.getpeername()))


def _leads_to_nscd(relay: HomeRelay) -> bool:
    """Such a connection ends when nscd passes its cache, which the client takes for a cache that is not shared."""
    return bool(NSCD_SOCKET.fullmatch(os.fsdecode(relay.paths[1])))


def _is_never() -> bool:
    """Always False.  The `is_gone` callback at home: the host need not know if a peer has closed or only shut down."""
    return False
