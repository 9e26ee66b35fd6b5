"""The host's side of connections from the body to unix sockets at home.

A proxy is a socket of the guest shim, bound to the inode that the body finds at the path of the real socket.  Each
connection to it becomes a relay.  Datagrams sent to a proxy share one relay and carry their senders' names; only at the
next move does each socket that is connected to the proxy get its own relay.

Home's abstract names do not exist on the host.  A socket at home that has one gets a proxy of that name when it sends
to the body.
"""

from __future__ import annotations

import asyncio
import os
import random
import socket
from collections.abc import Callable, Coroutine, Mapping
from typing import Any

from migrated.mfs.server.socket_files import DIRECTORY
from migrated.probe.fds import read_descriptors
from migrated.probe.sockets.unix_diag import bind_location
from migrated.relay.datagram_ends import AddressedSource
from migrated.relay.descriptor_channel import DescriptorChannel
from migrated.relay.ends import Post
from migrated.relay.guest_end import GuestRelay
from migrated.relay.messages import Closed
from migrated.relay.socket_ends import enlarge_send_buffer
from migrated.relay.socket_pairs import JailSockets
from migrated.resources.unix.listen_guest import bind_at_home
from migrated.resources.unix.local_connection import ExternalSocket
from migrated.resources.unix.messages import (
    AbstractNameConnected,
    CreateProxy,
    LocalPeerFound,
    LocalSocketFound,
    ProxyConnected,
    ProxyCreated,
)
from migrated.wire.relay_spec import FIRST_NEW, LAST_NEW, RelaySpec

_BACKLOG = 128
_NAMES_MAX = 256

ProxyKey = int | bytes
"""Identifies a proxy: its number, or the abstract name that it represents."""


class GuestProxies:
    """The sockets on the host that stand for the unix sockets at home to which one guest can connect.

    `jail_pid`: a process whose root directory is that of the body.  `relays`: all relays of the guest, by number.
    """

    def __init__(
        self, jail_pid: int, sockets: JailSockets, relays: dict[int, GuestRelay], post: Post, *, is_at_home: bool
    ) -> None:
        self._root = f"/proc/{jail_pid}/root"
        self._sockets = sockets
        self._relays = relays
        self._post = post
        self._is_at_home = is_at_home
        self._proxies: dict[ProxyKey, socket.socket] = {}
        self._datagrams: dict[ProxyKey, int] = {}
        self._external: dict[int, ExternalSocket] = {}
        self._tasks: set[asyncio.Task[object]] = set()
        self._loop = asyncio.get_running_loop()

    def make(self, request: CreateProxy) -> None:
        """Start creating or removing a proxy, as home requests."""
        self._begin(self._make(request), f"proxy {request.number}")

    def find(self, path: bytes) -> None:
        """Look up a renamed directory by its new path, which makes the kernel drop the cached old name."""
        self._begin(asyncio.to_thread(os.path.exists, self._root.encode() + path), "renamed directory")

    def collect_connections(self) -> None:
        """Accept the pending connections of the stopped body."""
        for number, sock in self._proxies.items():
            while sock.type != socket.SOCK_DGRAM and self._accept(number, sock):
                pass

    def adopt_senders(self, named: Mapping[int, int]) -> None:
        """Give a relay to each datagram socket that the stopped body has connected to a proxy.  Raises OSError.

        `named`: relay number -> inode of the peer, for the sockets that already had a relay and were connected since.
        """
        proxies = {os.fstat(sock.fileno()).st_ino: number for number, sock in self._proxies.items()}
        relayed = {relay.identity for relay in self._relays.values()}
        for found in self._sockets.known().values() if proxies else ():
            link = f"socket:[{found.inode}]"
            if found.type == socket.SOCK_DGRAM and found.peer in proxies and link not in relayed:
                self._request_connection(proxies[found.peer], self._new_relay(found.type, link).spec.relay)
        for relay, peer in named.items():
            if peer in proxies:
                self._request_connection(proxies[peer], relay)
            elif (own := self._sockets.known().get(peer)) is not None and own.name.startswith(b"\0"):
                self._request_connection(own.name, relay)  # home has that name too
            elif self._is_at_home:
                self._post(LocalPeerFound(relay, peer))

    def named(self, name: bytes) -> socket.socket | None:
        """The proxy for this abstract name, created on demand; None if a socket on the host has the name."""
        if name not in self._proxies:
            sock = self._sockets.one(socket.SOCK_DGRAM)
            try:
                enlarge_send_buffer(sock)
                sock.bind(name)
            except OSError:
                sock.close()
                return None
            self._proxies[name] = sock
            self._watch(name, sock)
            names = [key for key in self._proxies if isinstance(key, bytes)]
            if len(names) > _NAMES_MAX:
                self._drop(names[0])
        return self._proxies[name]

    def give_up(self, name: bytes) -> None:
        """Remove the proxy for an abstract name that no socket at home has any more."""
        self._drop(name)

    def adopt_external(self, pids: list[int], *, is_dumped: bool) -> None:
        """Give a relay to each external socket that a stopped local guest has connected or bound at home itself."""
        held = {entry.inode: (pid, entry) for pid in pids for entry in read_descriptors(pid) if entry.kind == "socket"}
        relayed = {relay.identity for relay in self._relays.values()}
        for inode, found in self._sockets.known().items() if held and self._is_at_home else ():
            is_named = found.type == socket.SOCK_DGRAM and bool(found.name) and not found.is_connected
            is_external = found.listens or is_named or (found.is_connected and found.peer not in held)
            is_external |= found.is_about_to_listen and bool(found.file) and not is_dumped
            if inode in held and is_external and held[inode][1].target not in relayed:
                pid, entry = held[inode]
                external = ExternalSocket.take(pid, entry.fd, is_dumped=is_dumped)
                if external is not None:
                    relay = self._new_relay(found.type, entry.target)
                    self._external[relay.spec.relay] = external
                    place = bind_location(pid, found) if found.listens else ("", b"")
                    self._post(LocalSocketFound(relay.spec.relay, os.getpid(), external.copy.fileno(), place))

    def release_external(self) -> None:
        """Undo `adopt_external`: the body stays here and keeps its sockets."""
        for number, external in self._external.items():
            del self._relays[number]
            external.give_back()
        self._external.clear()

    def close(self) -> None:
        """Close all proxies."""
        for external in self._external.values():
            external.close()
        for task in self._tasks:
            task.cancel()
        for sock in self._proxies.values():
            self._loop.remove_reader(sock.fileno())
            sock.close()
        self._proxies.clear()

    def _begin(self, work: Coroutine[Any, Any, object], name: str) -> None:
        task = self._loop.create_task(work, name=name)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _make(self, request: CreateProxy) -> None:
        self._drop(request.number)
        kind = request.type
        if kind:
            try:
                self._proxies[request.number] = sock = await self._bound(request)
            except OSError:
                kind = 0  # the body's connection is refused
            else:
                self._watch(request.number, sock)
        self._post(ProxyCreated(number=request.number, type=kind))

    async def _bound(self, request: CreateProxy) -> socket.socket:
        """Create the proxy's socket, if possible with the name of the real one, which getpeername(2) reports."""
        sock, root = self._sockets.one(request.type), f"{self._root}/{DIRECTORY.decode()}"
        try:
            if request.name and (file := await bind_at_home(sock, root, request.directory, request.name)) >= 0:
                os.close(file)
            else:
                await asyncio.to_thread(_bind_by_number, sock, root, request.number)
            if request.type != socket.SOCK_DGRAM:
                sock.listen(_BACKLOG)
        except OSError:
            sock.close()
            raise
        return sock

    def _watch(self, key: ProxyKey, sock: socket.socket) -> None:
        self._sockets.limit_passing(sock)
        if sock.type != socket.SOCK_DGRAM:
            sock.setblocking(False)
            self._loop.add_reader(sock.fileno(), self._on_connection, key, sock)
            return
        relay = self._new_relay(sock.type, "")
        number = self._datagrams[key] = relay.spec.relay
        relay.source = _ProxySource(number, sock.dup(), self._post, lambda: self._drop(key), self._sockets.channel)
        self._request_connection(key, number, with_sender=True)

    def _request_connection(self, key: ProxyKey, relay: int, *, with_sender: bool = False) -> None:
        """Ask home to connect the new relay to the socket that the proxy represents."""
        if isinstance(key, bytes):
            self._post(AbstractNameConnected(name=key, relay=relay, with_sender=with_sender))
        else:
            self._post(ProxyConnected(proxy=key, relay=relay, with_sender=with_sender))

    def _on_connection(self, key: ProxyKey, proxy: socket.socket) -> None:
        forget_closed_clients(self._relays, self._sockets, self._post)
        self._accept(key, proxy)

    def _accept(self, key: ProxyKey, proxy: socket.socket) -> bool:
        try:
            sock, _ = proxy.accept()
        except BlockingIOError:
            return False
        peer = self._sockets.peer_of(os.fstat(sock.fileno()).st_ino)
        relay = self._new_relay(sock.type, f"socket:[{peer}]" if peer else "")
        relay.is_client = True
        relay.connect(sock, self._sockets, self._post)
        self._request_connection(key, relay.spec.relay)
        return True

    def _new_relay(self, kind: int, link: str) -> GuestRelay:
        number = random.randrange(FIRST_NEW, LAST_NEW)
        spec = RelaySpec(number, link, "unix", inward=True, outward=True, socket_type=kind)
        self._relays[number] = relay = GuestRelay(spec, -1, link)
        return relay

    def _drop(self, key: ProxyKey) -> None:
        sock = self._proxies.pop(key, None)
        if sock is None:
            return
        if key in self._datagrams:
            relay = self._relays.pop(self._datagrams.pop(key))
            assert relay.source is not None
            relay.source.drain()
            relay.source.close()
            self._post(Closed(relay=relay.spec.relay))
        else:
            self._loop.remove_reader(sock.fileno())
        sock.close()


def forget_closed_clients(relays: dict[int, GuestRelay], sockets: JailSockets, post: Post) -> None:
    """Remove the relays of connections that the body has made and closed, and tell home.

    If the server has closed first, the relay has no end left that would notice.
    """
    ended = [one for one in relays.values() if one.is_client and one.source and (one.source.ended or one.source.fd < 0)]
    alive = {f"socket:[{inode}]" for inode in sockets.known()} if ended else set()
    for relay in ended:
        if relay.identity not in alive:
            for end in (relay.source, relay.sink):
                if end is not None:
                    end.close()
            del relays[relay.spec.relay]
            post(Closed(relay=relay.spec.relay))


def _bind_by_number(sock: socket.socket, root: str, number: int) -> None:
    """Accesses home's files, and so may block."""
    directory = os.open(root, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        sock.bind(f"/proc/self/fd/{directory}/{number}")
    finally:
        os.close(directory)


class _ProxySource(AddressedSource):
    """Reads the datagrams sent to a proxy.

    `drop` is called when the socket at home is gone, so that senders get an error from the kernel.
    """

    def __init__(
        self, relay: int, sock: socket.socket, post: Post, drop: Callable[[], None], channel: DescriptorChannel | None
    ) -> None:
        self._drop = drop
        super().__init__(relay, sock, post, lambda: False, paused=True, channel=channel)

    def hang_up(self) -> None:
        """Remove the proxy."""
        self._drop()
