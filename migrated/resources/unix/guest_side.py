"""Unix sockets in the guest shim: the host's ends of relayed sockets, and the body's bind(2) and listen(2)."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
from pathlib import Path

from migrated.images.external_unix import SocketSettings, socket_settings
from migrated.linux.credentials import Credentials
from migrated.linux.seccomp_notify import BIND, LISTEN, InterceptedCall
from migrated.relay.guest_end import GuestRelay
from migrated.relay.messages import Broken
from migrated.relay.pending_syscalls import socket_of_call
from migrated.relay.socket_ends import SocketSink, SocketSource
from migrated.relay.socket_pairs import JailSockets
from migrated.resources.interface import Arrival, Departure, Guest, GuestSide
from migrated.resources.unix.bind_emulation import BindEmulation
from migrated.resources.unix.connect_guest import GuestProxies
from migrated.resources.unix.datagram_guest import GuestDatagrams
from migrated.resources.unix.internal import read_sockets
from migrated.resources.unix.listen_guest import GuestListeners
from migrated.resources.unix.messages import (
    BindReply,
    ConnectionAccepted,
    CreateProxy,
    DirectoryRenamed,
    IncomingConnection,
    InternalSockets,
)
from migrated.wire.messages import Captured, Message
from migrated.wire.relay_spec import RelaySpec
from omprotocol.timeouts import scaled

_READ_TIMEOUT_S = scaled(0.5)
_POLL_S = 0.001


class _Namespace:
    """The shim's sockets in the jail's network namespace, created once that exists.  Raises OSError."""

    def __init__(self, guest: Guest, images_dir: str) -> None:
        self._relays, self._post = guest.relays.by_number, guest.post_output
        jail_pid, is_at_home = guest.jail.init_pid, guest.spec.root == "local"
        self.sockets = JailSockets(jail_pid)
        self.proxies = GuestProxies(jail_pid, self.sockets, self._relays, self._post, is_at_home=is_at_home)
        self.listeners = GuestListeners(jail_pid, self.sockets, self._relays, self._post, is_at_home=is_at_home)
        names = Path(images_dir).with_name("names")
        self.datagrams = GuestDatagrams(self.sockets, self._relays, names, self._post, self.proxies)

    async def add_relay(self, spec: RelaySpec, before: SocketSettings | None) -> None:
        """Create the body's socket as it was `before` the dump, and the shim's end.  Raises OSError, ValueError."""
        ours: socket.socket | None = None
        if spec.listens:
            body = await self.listeners.make(spec, before.backlog if before is not None else 0, self.datagrams.hidden)
        elif spec.is_addressed:
            body = self.datagrams.make(spec)
        else:
            ours, body = self.sockets.pair(spec.socket_type, Credentials(*spec.peer))
            for end, path in zip((body, ours), spec.paths, strict=True):
                if path:
                    self.datagrams.hidden.bind(end, path)
        if before is not None:
            before.apply(body)
        self._relays[spec.relay] = relay = GuestRelay(spec, -1, f"socket:[{os.fstat(body.fileno()).st_ino}]")
        if spec.is_addressed:
            self.datagrams.connect(relay, body)
        relay.body_fd = body.detach()
        if ours is not None:
            relay.connect(ours, self.sockets, self._post)

    def close(self) -> None:
        for part in (self.listeners, self.datagrams, self.proxies, self.sockets):
            part.close()


class GuestUnix(GuestSide):
    handles = (ConnectionAccepted, IncomingConnection, CreateProxy, DirectoryRenamed, BindReply, Broken)
    relayed = ("unix",)
    syscalls = (BIND, LISTEN)

    def __init__(self, guest: Guest) -> None:
        super().__init__(guest)
        self._made: _Namespace | None = None
        self._bindings = BindEmulation()
        self._bindings.is_at_home = guest.spec.root == "local"

    @property
    def _namespace(self) -> _Namespace:
        assert self._made is not None
        return self._made

    async def before_restore(self, arrival: Arrival) -> None:
        self._made = _Namespace(self.guest, arrival.images_dir)
        specs = [spec for spec in arrival.prepare.relays if spec.kind == "unix"]
        dumped = socket_settings(arrival.images_dir) if specs else {}
        for spec in specs:
            await self._made.add_relay(spec, dumped.get(spec.key))

    def handle(self, message: Message) -> None:
        relays = self.guest.relays.by_number
        match message:
            case ConnectionAccepted(relay=number) if number in relays and (source := relays[number].source) is not None:
                source.resume()
            case Broken(relay=number) if number not in relays or relays[number].source is None:
                self._namespace.datagrams.unknown.add(number)
            case IncomingConnection():
                self._namespace.listeners.call(message)
            case CreateProxy():
                self._namespace.proxies.make(message)
            case DirectoryRenamed(path=path):
                self._namespace.proxies.find(path)
            case BindReply(name=name, error=error):
                self._namespace.datagrams.claimed(name, error)

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if self._made is None:
            return False
        if call.number == BIND:
            return self._bindings.take(listener, call, self.guest.jail.pids(), self._made.datagrams)
        # Home learns of a listener before the call returns, so that a client that is told of it can connect.
        if (found := socket_of_call(call, self.guest.jail.pids())) is not None:
            with contextlib.suppress(OSError), found[1] as sock:  # then listen(2) fails too
                if sock.family == socket.AF_UNIX:
                    self._made.listeners.register(found[0], sock, call.integer(1))
        return False

    @property
    def is_busy(self) -> bool:
        return self._bindings.is_busy

    def drain(self) -> None:
        self._namespace.proxies.collect_connections()
        self._namespace.listeners.collect_connections()

    def poll(self) -> None:
        """Tell home which listeners, datagram sockets and shut-down connections the body has closed."""
        self._namespace.listeners.report_closed()
        self._namespace.datagrams.report_closed()
        for relay in self.guest.relays:
            source, sink = relay.source, relay.sink
            if (
                isinstance(source, SocketSource)
                and isinstance(sink, SocketSink)
                and source.ended
                and source.report_if_closed()
            ):
                source.close()
                sink.close()

    async def before_capture(self) -> None:
        """Give the body a moment to read its datagrams, which could not be put back into its socket at home."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_READ_TIMEOUT_S):
                while self._namespace.datagrams.has_unread():
                    await asyncio.sleep(_POLL_S)

    def reason_to_stay(self) -> str:
        return self._namespace.datagrams.reason_to_stay()

    def detach(self, departure: Departure) -> None:
        self._namespace.proxies.adopt_senders(self._namespace.datagrams.connected())
        self._namespace.proxies.adopt_external(departure.pids)

    async def save(self, departure: Departure) -> None:
        if isinstance(departure.answer, Captured):
            sockets = read_sockets(departure.files, departure.answer.links.values(), self._namespace.sockets.known())
            if departure.reserve(part for one in sockets for part in one.parts):
                departure.answer.add(InternalSockets(sockets))

    def cancel(self) -> None:
        self._namespace.proxies.release_external()

    def close(self) -> None:
        if self._made is not None:
            self._made.close()
