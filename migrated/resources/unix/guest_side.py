"""Unix sockets in the guest shim: the host's ends of relayed sockets, and the body's calls on them."""

import contextlib
import os
import socket
from collections.abc import AsyncIterator, Iterable
from pathlib import Path

from migrated.core.recall import Cause
from migrated.core.x86 import Call
from migrated.images.external_unix import SocketSettings, socket_settings
from migrated.linux.credentials import Credentials
from migrated.linux.seccomp_notify import BIND, SENDMMSG, SENDMSG, InterceptedCall
from migrated.probe.fds import socket_links
from migrated.probe.maps import read_status
from migrated.probe.sockets.sent_descriptors import sent_descriptors
from migrated.probe.status import foreign_tracer
from migrated.relay.guest_end import GuestRelay
from migrated.relay.pending_syscalls import socket_of_call
from migrated.relay.socket_ends import SocketSink, SocketSource
from migrated.relay.socket_pairs import JailSockets
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide
from migrated.resources.unix.connect_guest import GuestConnects, forget_closed_clients
from migrated.resources.unix.details import apply_details, read_details
from migrated.resources.unix.in_flight import PassingQueue, can_return_in_flight, read_passing_queues
from migrated.resources.unix.internal import read_sockets
from migrated.resources.unix.listen_guest import GuestListeners
from migrated.resources.unix.messages import (
    ConnectReply,
    IncomingUnixConnection,
    InternalSockets,
    PeerReply,
    SocketDetails,
)
from migrated.resources.unix.peer_emulation import GETSOCKOPT, PeerEmulation
from migrated.resources.unix.unreachable_names import UnreachableNames
from migrated.wire.messages import Captured, Message
from migrated.wire.relay_spec import RelaySpec
from omprotocol.rhythm import BEAT_S

_CLOSED_POLL_S = 10 * BEAT_S


class _Namespace:
    """The shim's sockets in the jail's network namespace, created once that exists.  Raises OSError."""

    def __init__(self, guest: Guest) -> None:
        self._relays, self._post = guest.relays.by_number, guest.post_output
        self._tree_pids = guest.jail.pids
        self.sockets = JailSockets(guest.jail.init_pid)
        self.names = UnreachableNames(Path(guest.jail.spec.work_dir).with_name("names"))
        self.connects = GuestConnects(guest, self.sockets, self.names)
        self.listeners = GuestListeners(self.sockets, self.names, self._relays, self._post)
        guest.relays.acceptors.append(self.listeners)

    def add_relay(self, spec: RelaySpec, before: SocketSettings | None) -> None:
        """Create the body's socket as it was `before` the dump, and the shim's end.  Raises OSError, ValueError."""
        ours: socket.socket | None = None
        if spec.listens:
            body = self.listeners.make(spec, before.backlog if before is not None else 0)
        else:
            body, ours = self._pair(spec)
        if before is not None:
            before.apply(body)
        self._relays[spec.relay] = relay = GuestRelay(spec, -1, f"socket:[{os.fstat(body.fileno()).st_ino}]")
        relay.body_fd = body.detach()
        if ours is not None:
            relay.connect(ours, self.sockets, self._post)

    def _pair(self, spec: RelaySpec) -> tuple[socket.socket, socket.socket]:
        """The body's end of a connection and the shim's, with the names that they have at home."""
        kind, peer = spec.socket_type, Credentials(*spec.peer)
        if not any(spec.abstract):
            body, ours = self.sockets.pair(kind, peer)
        elif spec.is_accepted:
            body, ours = self.sockets.accepted_pair(kind, peer, spec.abstract[0])
        else:
            ours, body = self.sockets.accepted_pair(kind, peer, spec.abstract[1])
        for end, path, name in zip((body, ours), spec.paths, spec.abstract, strict=True):
            if not end.getsockname():
                self.names.give(end, path or name)
        return body, ours

    def leads_outside(self, sock: socket.socket) -> bool:
        """Whether what the body sends on its unix socket `sock` goes to a relay."""
        self.listeners.collect_connections()
        inode = os.fstat(sock.fileno()).st_ino
        if any(relay.identity == f"socket:[{inode}]" for relay in self._relays.values()):
            return True
        if (own := self.sockets.known().get(inode)) is None:  # it is not of the jail's network namespace
            return True
        return bool(own.peer) and all(f"socket:[{own.peer}]" not in socket_links(pid) for pid in self._tree_pids())

    def close(self) -> None:
        self.connects.abandon()
        for part in (self.listeners, self.names, self.sockets):
            part.close()


class GuestUnix(GuestSide):
    handles = (ConnectReply, IncomingUnixConnection, PeerReply)
    relayed = ("unix",)
    syscalls = (Call.CONNECT, BIND, SENDMSG, SENDMMSG, GETSOCKOPT)

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        self._made: _Namespace | None = None
        self._is_complete = False
        """Until then, the calls are those by which CRIU restores the body's sockets."""
        self._locked_inodes = arrival.locked_inodes
        self._passing: dict[str, PassingQueue] = {}
        self._copies = guest.cleanup.enter_context(contextlib.ExitStack())
        self._peers = PeerEmulation(guest.link.post)
        self.emulators.append(self._peers)

    @property
    def _namespace(self) -> _Namespace:
        assert self._made is not None
        return self._made

    async def before_body(self, arrival: Arrival) -> None:
        self._made = _Namespace(self.guest)
        self.guest.cleanup.callback(self._made.close)
        self.emulators.append(self._made.connects)
        specs = [spec for spec in arrival.prepare.relays if spec.kind == "unix"]
        dumped = socket_settings(arrival.images_dir) if specs and arrival.images_dir is not None else {}
        for spec in specs:
            self._made.add_relay(spec, dumped.get(spec.key))

    def at_barrier(self, arrival: Arrival) -> None:
        self._is_complete = True
        details = arrival.prepare.section(SocketDetails).socket_details
        self._peers.known = apply_details(details, arrival.host_pids, self._namespace.names)

    def resume(self) -> None:
        self._copies.close()

    async def run(self) -> None:
        while True:
            self._report_closed()
            is_urgent = self.guest.relays.held_sockets or self._namespace.listeners.is_listening
            await self.guest.idle.next_poll(BEAT_S if is_urgent else _CLOSED_POLL_S)

    def _report_closed(self) -> None:
        """Tell home which listeners and shut-down connections the body has closed."""
        for closed in self.updates():
            self.guest.link.post(closed)
        self.guest.relays.release_closed_sockets(self.guest.jail.pids)
        forget_closed_clients(self.guest.relays.by_number, self._namespace.sockets, self.guest.post_output)
        report_closed_connections(self.guest.relays)

    def updates(self) -> Iterable[Message]:
        """The body's next message may say that it has stopped listening."""
        return self._made.listeners.take_closed() if self._made is not None else ()

    def handle(self, message: Message) -> None:
        match message:
            case ConnectReply():
                for incoming in message.waiting:
                    self._namespace.listeners.call(incoming)
                self._namespace.connects.replied(message)
            case PeerReply():
                self._peers.replied(message)
            case IncomingUnixConnection():
                self._namespace.listeners.call(message)

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if self._made is None:
            return False
        if call.number in (SENDMSG, SENDMMSG):
            return self._holds_send(listener, call)
        if call.number == GETSOCKOPT:
            return self._tells_peer(listener, call)
        if (found := socket_of_call(call, self.guest.jail.pids())) is None:
            return False
        if found[1].family != socket.AF_UNIX or not self._is_complete or self._is_parasite(call):
            found[1].close()
            return False
        if call.number == BIND:
            found[1].close()
            self.guest.recall(listener, call, Cause.NAMESPACE, "give a unix socket a name")
        else:
            self._made.connects.take(listener, call, found[1])
        return True

    def _is_parasite(self, call: InterceptedCall) -> bool:
        """CRIU's code in the body connects to CRIU, and sends it the body's descriptors."""
        return foreign_tracer(call.tid, int(read_status(call.tid)["TracerPid"])) not in (0, *self.guest.jail.pids())

    def _tells_peer(self, listener: int, call: InterceptedCall) -> bool:
        if (found := socket_of_call(call, self.guest.jail.pids())) is None:
            return False
        with found[1] as sock:
            link = f"socket:[{os.fstat(sock.fileno()).st_ino}]"
        self.guest.relays.collect_connections()
        relay = next((one.spec.relay for one in self.guest.relays if one.identity == link and one.source), None)
        return self._peers.take(listener, call, link, relay)

    def _holds_send(self, listener: int, call: InterceptedCall) -> bool:
        """Hold the call for a recall if it passes descriptors to where they cannot go from here."""
        messages = call.words[2] & 0xFFFF_FFFF if call.number == SENDMMSG else None
        fds = sent_descriptors(call.tid, call.words[1], messages)
        if not fds or (found := socket_of_call(call, self.guest.jail.pids())) is None:
            return False
        with found[1] as sock:
            if sock.family != socket.AF_UNIX or self._is_parasite(call):
                return False
            if not self._namespace.leads_outside(sock):
                return self._holds_internal_send(listener, call, fds)
        self.guest.recall(listener, call, Cause.DESCRIPTOR)
        return True

    def _holds_internal_send(self, listener: int, call: InterceptedCall, fds: list[int]) -> bool:
        pipes = {relay.identity for relay in self.guest.relays if relay.spec.kind == "pipe"}
        locked = self._locked_inodes
        if all(can_return_in_flight(call.tid, fd, pipes, locked) for fd in fds):
            return False
        self.guest.recall(listener, call, Cause.PRECAUTION, "pass a descriptor that could not return in flight")
        return True

    @contextlib.asynccontextmanager
    async def detaching(self, departure: Departure) -> AsyncIterator[None]:
        yield
        if departure.states is not None:
            self._read_descriptors_in_flight(departure)

    def _read_descriptors_in_flight(self, departure: Departure) -> None:
        self._passing = read_passing_queues(departure, {one.identity for one in self.guest.relays}, self._copies)

    @contextlib.asynccontextmanager
    async def saving(self, departure: Departure) -> AsyncIterator[None]:
        if isinstance(departure.answer, Captured):
            relayed, known = departure.answer.links.values(), self._namespace.sockets.known()
            sockets = read_sockets(departure.files, relayed, known, self._passing, self._peers.known)
            fits = departure.reserve(part for one in sockets for part in one.parts)
            departure.answer.add(InternalSockets(sockets if fits else []))
        else:
            departure.answer.add(SocketDetails(read_details(departure.tree, self._peers.known)))
        with self._copies:
            yield


def report_closed_connections(relays: Iterable[GuestRelay]) -> None:
    """Tell home which connections the body has closed after shutting them down."""
    for relay in relays:
        source, sink = relay.source, relay.sink
        if (
            isinstance(source, SocketSource)
            and isinstance(sink, SocketSink)
            and source.ended
            and source.report_if_closed()
        ):
            source.close()
            sink.close()
