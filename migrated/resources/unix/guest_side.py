"""Unix sockets in the guest shim: the host's ends of relayed sockets, and the body's bind(2) and listen(2)."""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import AsyncIterator, Iterable
from pathlib import Path

from migrated.core.reasons.staying import Why
from migrated.core.recall import Cause
from migrated.images.external_unix import SocketSettings, socket_settings
from migrated.linux.credentials import Credentials
from migrated.linux.seccomp_notify import BIND, LISTEN, SENDMMSG, SENDMSG, InterceptedCall
from migrated.probe.fds import read_descriptors, socket_links
from migrated.probe.maps import read_status
from migrated.probe.other_holders import held_elsewhere
from migrated.probe.sockets.fds_in_flight import sockets_with_descriptors
from migrated.probe.sockets.sent_descriptors import sent_descriptors
from migrated.probe.sockets.state import copy_socket
from migrated.probe.status import foreign_tracer
from migrated.relay.descriptor_channel import SHARES_PASSED_FILE, DescriptorChannel
from migrated.relay.guest_end import GuestRelay
from migrated.relay.messages import Broken, DescriptorsFollow
from migrated.relay.pending_syscalls import socket_of_call
from migrated.relay.socket_ends import SocketSink, SocketSource, attach_descriptors
from migrated.relay.socket_pairs import JailSockets
from migrated.resources.interface.errors import Stays
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide, Obstacle, Severity
from migrated.resources.unix.bind_emulation import BindEmulation
from migrated.resources.unix.connect_guest import GuestProxies, forget_closed_clients
from migrated.resources.unix.datagram_guest import GuestDatagrams
from migrated.resources.unix.details import apply_details, read_details
from migrated.resources.unix.in_flight import PassingQueue, can_return_in_flight, describe_copy, read_passing_queues
from migrated.resources.unix.internal import read_bound_sockets, read_sockets
from migrated.resources.unix.listen_guest import GuestListeners
from migrated.resources.unix.messages import (
    BindReply,
    ChannelOffered,
    ConnectionAccepted,
    CreateProxy,
    DirectoryRenamed,
    IncomingUnixConnection,
    InternalSockets,
    PeerReply,
    SocketDetails,
)
from migrated.resources.unix.passed_files import PassedFiles
from migrated.resources.unix.peer_emulation import GETSOCKOPT, PeerEmulation
from migrated.wire.messages import Captured, Message
from migrated.wire.relay_spec import RelaySpec
from omprotocol.rhythm import BEAT_S

_CLOSED_POLL_S = 10 * BEAT_S
_ENDS_SENDING = 2


class _Namespace:
    """The shim's sockets in the jail's network namespace, created once that exists.  Raises OSError."""

    def __init__(self, guest: Guest, channel: DescriptorChannel | None) -> None:
        self._relays, self._post = guest.relays.by_number, guest.post_output
        jail_pid, is_at_home = guest.jail.init_pid, guest.spec.is_local_guest
        self._tree_pids = guest.jail.pids
        self.sockets = JailSockets(jail_pid, channel)
        self.proxies = GuestProxies(jail_pid, self.sockets, self._relays, self._post, is_at_home=is_at_home)
        self.listeners = GuestListeners(jail_pid, self.sockets, self._relays, self._post, is_at_home=is_at_home)
        names = Path(guest.jail.spec.work_dir).with_name("names")
        self.datagrams = GuestDatagrams(self.sockets, self._relays, names, self._post, self.proxies)
        guest.relays.acceptors += [self.proxies, self.listeners]

    async def add_relay(self, spec: RelaySpec, before: SocketSettings | None) -> None:
        """Create the body's socket as it was `before` the dump, and the shim's end.  Raises OSError, ValueError."""
        ours: socket.socket | None = None
        if spec.listens:
            body = await self.listeners.make(spec, before.backlog if before is not None else 0, self.datagrams.hidden)
        elif spec.is_addressed:
            body = self.datagrams.make(spec)
        else:
            body, ours = self._pair(spec)
        if before is not None:
            before.apply(body)
        self._relays[spec.relay] = relay = GuestRelay(spec, -1, f"socket:[{os.fstat(body.fileno()).st_ino}]")
        if spec.is_addressed:
            self.datagrams.connect(relay, body)
        relay.body_fd = body.detach()
        if ours is not None:
            relay.connect(ours, self.sockets, self._post)

    def _pair(self, spec: RelaySpec) -> tuple[socket.socket, socket.socket]:
        """The body's end of a connection and the shim's, with the names that they have at home."""
        kind, peer = spec.socket_type, Credentials(*spec.peer)
        if kind == socket.SOCK_DGRAM or not any(spec.abstract):
            body, ours = self.sockets.pair(kind, peer)
        elif spec.is_accepted:
            body, ours = self.sockets.accepted_pair(kind, peer, spec.abstract[0])
        else:
            ours, body = self.sockets.accepted_pair(kind, peer, spec.abstract[1])
        for end, path, name in zip((body, ours), spec.paths, spec.abstract, strict=True):
            if not end.getsockname():
                self.datagrams.hidden.give(end, path or name)
        return body, ours

    def leads_outside(self, sock: socket.socket, *, has_address: bool) -> bool:
        """Whether what the body sends on its unix socket `sock` may reach a process outside the tree, or a relay."""
        if has_address and sock.type == socket.SOCK_DGRAM:
            return True
        self.proxies.collect_connections()
        self.listeners.collect_connections()
        inode = os.fstat(sock.fileno()).st_ino
        relayed = {relay.identity for relay in self._relays.values()}
        if f"socket:[{inode}]" in relayed:
            return True
        known = self.sockets.known()
        if (own := known.get(inode)) is None:  # a local guest has received it from home's network namespace
            return True
        held = {link for pid in self._tree_pids() for link in socket_links(pid)}
        if own.peer or not own.is_connected or own.shutdown & _ENDS_SENDING:
            return bool(own.peer) and f"socket:[{own.peer}]" not in held
        # Not accepted yet.  On a host, only the tree's own listeners are left.
        name = os.fsencode(sock.getpeername())
        # A local guest's relayed listener only reports its path, which leads to the real one in the home shim.
        direct = held if name.startswith(b"\0") else held - relayed
        return self.sockets.channel is not None and not any(
            one.listens and one.name == name and f"socket:[{one.inode}]" in direct for one in known.values()
        )

    def close(self) -> None:
        for part in (self.listeners, self.datagrams, self.proxies, self.sockets):
            part.close()


class GuestUnix(GuestSide):
    handles = (
        ConnectionAccepted,
        IncomingUnixConnection,
        CreateProxy,
        DirectoryRenamed,
        BindReply,
        Broken,
        DescriptorsFollow,
        PeerReply,
    )
    relayed = ("unix",)
    syscalls = (BIND, LISTEN, SENDMSG, SENDMMSG, GETSOCKOPT)

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        self._made: _Namespace | None = None
        self._channel: DescriptorChannel | None = None
        self._passed: PassedFiles | None = None
        self._has_tried_in_place = False
        self._locked_inodes = arrival.locked_inodes
        self._passing: dict[str, PassingQueue] = {}
        self._copies = guest.cleanup.enter_context(contextlib.ExitStack())
        self._peers = PeerEmulation(guest.link.post)
        self._bindings = BindEmulation()
        self._bindings.is_at_home = guest.spec.is_local_guest
        self.emulators += [self._bindings, self._peers]
        offer = arrival.prepare.section(ChannelOffered).descriptor_channel
        if offer is not None and self.guest.spec.is_local_guest:
            self._channel = DescriptorChannel(copy_socket(*offer))
            guest.cleanup.callback(self._channel.close)
            self._channel.send([])

    @property
    def _namespace(self) -> _Namespace:
        assert self._made is not None
        return self._made

    async def before_body(self, arrival: Arrival) -> None:
        self._made = _Namespace(self.guest, self._channel)
        self.guest.cleanup.callback(self._made.close)
        specs = [spec for spec in arrival.prepare.relays if spec.kind == "unix"]
        dumped = socket_settings(arrival.images_dir) if specs and arrival.images_dir is not None else {}
        for spec in sorted(specs, key=lambda spec: spec.listens):  # a connection borrows its listener's abstract name
            await self._made.add_relay(spec, dumped.get(spec.key))

    def at_barrier(self, arrival: Arrival) -> None:
        details = arrival.prepare.section(SocketDetails).socket_details
        self._peers.known = apply_details(details, arrival.host_pids, self._namespace.datagrams.hidden)
        if self._channel is not None:
            self._passed = PassedFiles(list(arrival.host_pids.values()))

    def resume(self) -> None:
        self._copies.close()
        self._namespace.proxies.release_external()
        self._namespace.listeners.requeue_taken()

    async def run(self) -> None:
        while True:
            self._report_closed()
            await self.guest.idle.next_poll(BEAT_S if self.guest.relays.held_sockets else _CLOSED_POLL_S)

    def _report_closed(self) -> None:
        """Tell home which listeners, datagram sockets and shut-down connections the body has closed."""
        self._namespace.listeners.report_closed()
        self._namespace.datagrams.report_closed()
        self.guest.relays.release_closed_sockets(self.guest.jail.pids)
        forget_closed_clients(self.guest.relays.by_number, self._namespace.sockets, self.guest.post_output)
        report_closed_connections(self.guest.relays)

    def handle(self, message: Message) -> None:
        relays = self.guest.relays.by_number
        match message:
            case ConnectionAccepted(relay=number) if number in relays and (source := relays[number].source) is not None:
                source.resume()
            case Broken(relay=number) if number not in relays or relays[number].source is None:
                self._namespace.datagrams.unknown.add(number)
            case DescriptorsFollow(relay=number) if self._channel is not None:
                fds = attach_descriptors(self._channel, relays[number].sink if number in relays else None)
                if self._passed is not None:
                    self._passed.received(fds)
            case PeerReply():
                self._peers.replied(message)
            case IncomingUnixConnection():
                self._namespace.listeners.call(message, self._namespace.datagrams.hidden)
            case CreateProxy():
                self._namespace.proxies.make(message)
            case DirectoryRenamed(path=path):
                self._namespace.proxies.find(path)
            case BindReply(name=name, error=error):
                self._namespace.datagrams.claimed(name, error)

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if self._made is None:
            return False
        if call.number in (SENDMSG, SENDMMSG):
            return self._holds_send(listener, call)
        if call.number == GETSOCKOPT:
            return self._tells_peer(listener, call)
        if call.number == BIND:
            pids = self.guest.jail.pids()
            return self._bindings.take(listener, call, pids, self._made.datagrams) or self._holds_bind(listener, call)
        # Home learns of a listener before the call returns, so that a client that is told of it can connect.
        if (found := socket_of_call(call, self.guest.jail.pids())) is not None:
            with contextlib.suppress(OSError), found[1] as sock:  # then listen(2) fails too
                if sock.family == socket.AF_UNIX:
                    self._made.listeners.register(found[0], sock, call.integer(1))
        return False

    def _holds_bind(self, listener: int, call: InterceptedCall) -> bool:
        """Home listens only for streams, so a listener for packets could be neither reached nor restored there."""
        if self._bindings.is_at_home or (found := socket_of_call(call, self.guest.jail.pids())) is None:
            return False
        with found[1] as sock:
            if sock.family != socket.AF_UNIX or sock.type != socket.SOCK_SEQPACKET:
                return False
        self.guest.recall(listener, call, Cause.PRECAUTION, "bind a SOCK_SEQPACKET socket")
        return True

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
        sent = sent_descriptors(call.tid, call.words[1], messages)
        if not sent.fds or (found := socket_of_call(call, pids := self.guest.jail.pids())) is None:
            return False
        with found[1] as sock:
            if foreign_tracer(call.tid, int(read_status(call.tid)["TracerPid"])) not in (0, *pids):
                return False  # CRIU's parasite, which sends the body's descriptors to CRIU
            if sock.family != socket.AF_UNIX:
                return False
            if not self._namespace.leads_outside(sock, has_address=sent.has_address):
                return self._holds_internal_send(listener, call, sent.fds)
        if self._passed is not None:
            if not self._has_tried_in_place and self._has_relay_end(call.tid, sent.fds):
                # The receiver would get a substitute, which works only as long as this shim serves it.
                self._has_tried_in_place = True
                self.guest.recall(listener, call, Cause.RELAYED_DESCRIPTOR)
                return True
            self._passed.sent(call.tid, sent.fds, pids)
            return False
        self.guest.recall(listener, call, Cause.DESCRIPTOR)
        return True

    def _holds_internal_send(self, listener: int, call: InterceptedCall, fds: list[int]) -> bool:
        has_file_server = not self.guest.spec.is_local_guest
        pipes = {relay.identity for relay in self.guest.relays if relay.spec.kind == "pipe"}
        locked = self._locked_inodes
        if all(can_return_in_flight(call.tid, fd, pipes, locked, has_file_server=has_file_server) for fd in fds):
            return False
        self.guest.recall(listener, call, Cause.PRECAUTION, "pass a descriptor that could not return in flight")
        return True

    def _has_relay_end(self, tid: int, fds: list[int]) -> bool:
        ends = {relay.identity for relay in self.guest.relays if relay.spec.kind != "file"}
        return any(entry.fd in fds and entry.key in ends for entry in read_descriptors(tid))

    async def obstacles(self, pids: list[int], *, for_dump: bool) -> list[Obstacle]:
        why = self._namespace.datagrams.reason_to_stay() if for_dump else ""
        return [Obstacle(why, Severity.LASTING)] if why else []

    @contextlib.asynccontextmanager
    async def detaching(self, departure: Departure) -> AsyncIterator[None]:
        if self._passed is not None and (
            self._has_unread_descriptors(departure.pids) or self._passed.is_any_shared(departure.pids)
        ):
            raise Stays(SHARES_PASSED_FILE)
        if departure.states is not None and self._namespace.listeners.reroute_own_connections(
            departure.pids, may_take=departure.is_recalled
        ):
            raise Stays(Why.OWN_CONNECTION_REROUTED())
        yield
        self._namespace.proxies.adopt_senders(self._namespace.datagrams.connected())
        self._namespace.proxies.adopt_external(departure.pids, is_dumped=departure.states is None)
        if departure.states is not None:
            self._read_descriptors_in_flight(departure)

    def _read_descriptors_in_flight(self, departure: Departure) -> None:
        for sock in self._namespace.listeners.taken:
            describe_copy(sock.fileno(), departure)
        self._passing = read_passing_queues(departure, {one.identity for one in self.guest.relays}, self._copies)
        links = {file.link for file in departure.unheld if file.kind in ("pipe", "socket")}
        if self._passed is not None and links and held_elsewhere({*departure.pids, os.getpid()}, links):
            raise Stays(SHARES_PASSED_FILE)

    def _has_unread_descriptors(self, pids: list[int]) -> bool:
        """Whether a relay has passed descriptors that the stopped tree has not received."""
        if any(isinstance(relay.sink, SocketSink) and relay.sink.has_descriptors for relay in self.guest.relays):
            return True
        relayed = {relay.identity for relay in self.guest.relays}
        links = (os.readlink(f"/proc/{pid}/fd/{fd}") for pid in pids for fd in sockets_with_descriptors(pid))
        return not relayed.isdisjoint(links)

    @contextlib.asynccontextmanager
    async def saving(self, departure: Departure) -> AsyncIterator[None]:
        if isinstance(departure.answer, Captured):
            relayed, known = departure.answer.links.values(), self._namespace.sockets.known()
            sockets = read_sockets(departure.files, relayed, known, self._passing)
            sockets += read_bound_sockets(departure.files, known)
            fits = departure.reserve(part for one in sockets for part in one.parts)
            taken = self._namespace.listeners.taken
            unaccepted = {f"socket:[{os.fstat(sock.fileno()).st_ino}]": number for sock, number in taken.items()}
            departure.answer.add(InternalSockets(sockets if fits else [], unaccepted))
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
