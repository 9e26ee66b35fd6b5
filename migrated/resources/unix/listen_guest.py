"""The body's listening unix sockets on the host: each connection that home accepts is repeated here.

Home relays no data of a connection until the body has accepted it, so a pending connection can still be repeated on
another host after a move.
"""

import asyncio
import contextlib
import fcntl
import os
import socket

from migrated.linux.credentials import Credentials
from migrated.linux.poll import readable
from migrated.probe.sockets.unix_diag import OPEN_FILE
from migrated.relay.ends import Post
from migrated.relay.guest_end import GuestRelay
from migrated.relay.messages import Closed
from migrated.relay.socket_pairs import JailSockets
from migrated.resources.unix.messages import ConnectionAccepted, IncomingUnixConnection
from migrated.resources.unix.unreachable_names import UnreachableNames
from migrated.wire.relay_spec import RelaySpec

_FIRST_PAUSE_S, _LONGEST_PAUSE_S = 0.001, 0.1


class GuestListeners:
    """The listeners of one guest.  `relays`: all its relays, by number."""

    def __init__(
        self, sockets: JailSockets, names: UnreachableNames, relays: dict[int, GuestRelay], post: Post
    ) -> None:
        self._sockets = sockets
        self._names = names
        self._relays = relays
        self._post = post
        self._files: dict[int, int] = {}
        """By relay: a descriptor of the file of each listener that the body still has."""
        self._connections: dict[int, asyncio.Task[None]] = {}
        self._waiting: dict[int, tuple[IncomingUnixConnection, socket.socket]] = {}

    @property
    def is_listening(self) -> bool:
        """Whether the body has a listener that home has not been told is closed."""
        return bool(self._files)

    def make(self, spec: RelaySpec, backlog: int) -> socket.socket:
        """Create the body's listening socket.  It reports its path, but only the shim reaches it.  Raises OSError."""
        sock = self._sockets.one(spec.socket_type)
        self._names.bind(sock, spec.name)
        self._files[spec.relay] = file = fcntl.ioctl(sock, OPEN_FILE)
        os.chmod(f"/proc/self/fd/{file}", 0o666)  # home has checked the client's permissions
        sock.listen(backlog)
        return sock

    def call(self, incoming: IncomingUnixConnection) -> None:
        """Connect to the body's listener for a client at home.  A repeated announcement is ignored."""
        if incoming.relay not in self._connections:
            self._connections[incoming.relay] = asyncio.Task(
                self._connect(incoming),
                loop=asyncio.get_running_loop(),
                name=f"call {incoming.relay}",
                eager_start=True,  # the client may be the body, whose connect(2) is answered next
            )

    def collect_connections(self) -> None:
        """Start a relay for each connection that the body has accepted, and tell home."""
        for incoming, sock in list(self._waiting.values()):
            peer = self._sockets.peer_of(os.fstat(sock.fileno()).st_ino)
            if peer or readable([sock], 0):  # the body may already have replied and closed
                del self._waiting[incoming.relay]
                link = f"socket:[{peer}]" if peer else ""
                spec = RelaySpec(incoming.relay, link, "unix", inward=True, outward=True, socket_type=sock.type)
                spec.peer = incoming.peer
                self._relays[incoming.relay] = relay = GuestRelay(spec, -1, link)
                relay.connect(sock, self._sockets, self._post)
                self._post(ConnectionAccepted(relay=incoming.relay))
                assert relay.source is not None
                relay.source.resume()

    def take_closed(self) -> list[Closed]:
        """The messages for home about the listeners that the body has closed since the last call."""
        known = {f"socket:[{inode}]" for inode in self._sockets.known()} if self._files else set()
        closed = [number for number in self._files if self._relays[number].identity not in known]
        for number in closed:
            os.close(self._files.pop(number))
        return [Closed(relay=number) for number in closed]

    def close(self) -> None:
        """Drop the connections that the body has not accepted."""
        for task in self._connections.values():
            task.cancel()
        for _, sock in self._waiting.values():
            sock.close()
        while self._files:
            os.close(self._files.popitem()[1])

    async def _connect(self, incoming: IncomingUnixConnection) -> None:
        pause_s = _FIRST_PAUSE_S
        while incoming.relay not in self._waiting:
            try:
                self._waiting[incoming.relay] = incoming, self._connected(incoming)
            except BlockingIOError:  # the backlog is full
                await asyncio.sleep(_LONGEST_PAUSE_S)
            except OSError, KeyError:  # the listener is closed
                self._post(Closed(relay=incoming.relay))
                return
        while incoming.relay in self._waiting:
            self.collect_connections()
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, _LONGEST_PAUSE_S)

    def _connected(self, incoming: IncomingUnixConnection) -> socket.socket:
        def bind(sock: socket.socket) -> None:
            with contextlib.suppress(OSError):  # a socket on the host has the same abstract name
                self._names.give(sock, incoming.name)

        kind = self._relays[incoming.listener].spec.socket_type
        path = f"/proc/self/fd/{self._files[incoming.listener]}"
        return self._sockets.connect_as(kind, path, Credentials(*incoming.peer), bind)
