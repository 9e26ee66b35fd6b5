"""The host's end of the tunnel: sends every packet of the body home, except those that it sends to itself.

It also reports the body's bound ports to home, ahead of any later output of the body.
"""

import asyncio
import contextlib
import itertools
import logging
import math
import os
import socket
from collections.abc import Collection, Iterable
from ipaddress import ip_address

from migrated.core.ip_packets import TCP, UDP, Address, Packet, is_loopback_6, only_acknowledges, parse, target_of
from migrated.linux.poll import readable
from migrated.probe.idle_watch import IdleWatch
from migrated.probe.sockets.inet_diag import LISTENS, InetSocket, inet_sockets
from migrated.probe.sockets.pending_connects import has_transient_socket
from migrated.probe.sockets.state import CONNECTING
from migrated.relay.output_order import OutputOrder
from migrated.relay.read_on_demand import AnnouncedInput, file_of_socket
from migrated.resources.inet.addresses import Addresses, BoundSocket, UnacceptedConnection
from migrated.resources.inet.messages import (
    CheckPort,
    ChoosePort,
    ConnectionEnd,
    Frame,
    LastOutput,
    NotAccepted,
    PortReply,
    PortsBound,
    SocketInputReady,
    SocketInputWanted,
)
from migrated.resources.inet.namespaces import BodyNetwork, configure_body_network
from migrated.resources.inet.proxy_namespace import normalize_address
from migrated.resources.inet.replacement.connection_ends import connection_ends
from migrated.resources.inet.replacement.own_calls import pull_from_closed, read_own_calls
from migrated.resources.inet.shortcuts import DIRECTIONS_MAX, Direction, Shortcuts
from migrated.resources.inet.unread import take_datagrams, take_unaccepted
from migrated.wire.message_link import MessageLink
from omprotocol.rhythm import BEAT_S
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
_INSIDE_MAX = 4096
_BATCH, _QUEUED_MAX = 64, 1024
_FRAME_BYTES = 10 + 65535
_BUSY_S = 0.002
_ANY = ("0.0.0.0", "::")
_DRAIN_TIMEOUT_S = scaled(10.0)
_STILL_WRITING_S = 0.2
"""How long to wait for a stopped body's open sockets to drain.  Data that remains moves with them."""
_POLL_S = 0.01
_FIN_BYTES = 1
_UNACKNOWLEDGED = {2, 4, 9, 11}
"""SYN_SENT, FIN_WAIT1, LAST_ACK, CLOSING: a SYN or FIN is unacknowledged."""
_OPEN = {1, 8}
"""ESTABLISHED, CLOSE_WAIT: the socket can still send."""


class GuestNetwork:
    """The network of one guest.  It forwards nothing until `configure` has been called.

    It is the `Tunnel` of `outputs`.
    """

    def __init__(self, link: MessageLink, outputs: OutputOrder, idle: IdleWatch | None = None) -> None:
        self._outputs = outputs
        self.is_in_flight = self.has_backlog = False
        self._idle = idle or IdleWatch()
        self._network: BodyNetwork | None = None
        self._shortcuts = Shortcuts()
        self._link = link
        self._own: set[bytes] = set()
        self._shared: set[tuple[int, str, int]] = set()
        self._has_sent = self._is_sending = self._is_acknowledgement = False
        self._inside: dict[Direction, None] = {}
        self._silenced: set[Direction] = set()
        """Of the stopped body's unfinished connects to itself: their packets are dropped."""
        self._bound: list[BoundSocket] | None = None  # home keeps its previous list until the first report
        self._polling: asyncio.Task[None] | None = None
        self._waiting: asyncio.TimerHandle | None = None
        self._is_forwarding = False
        self._unread: list[bytes] = []
        self._numbers = itertools.count()
        self._port_requests: dict[int, asyncio.Future[int]] = {}
        self._loop = asyncio.get_running_loop()

    async def configure(self, jail_pid: int, addresses: Addresses) -> None:
        """Set up the network in the namespace of process `jail_pid`.  Raises OSError."""
        self._own = {ip_address(a.split("/")[0]).packed for known in addresses.interfaces.values() for a in known}
        self._own.add(ip_address("::1").packed)
        self._shared = set(addresses.shared)
        self._inside = dict.fromkeys(addresses.inside)
        namespace = os.open(f"/proc/{jail_pid}/ns/net", os.O_RDONLY | os.O_CLOEXEC)
        try:
            self._network = await asyncio.to_thread(configure_body_network, namespace, addresses)
            self._shortcuts.open(namespace, self._network.tunnel)
        finally:
            os.close(namespace)

    def start(self) -> None:
        """Start forwarding packets: the body runs, for the first time or after a failed move."""
        self._pause()
        if self._network is None:
            return
        self._is_forwarding = True
        self._silenced.clear()
        self.add_shortcuts()
        unread, self._unread = self._unread, []
        for frame in unread:
            self.frame(frame)
        self._outputs.tunnel = self
        self._outputs.watch(self._network.tunnel, self)
        self.report_ports()
        self._polling = self._loop.create_task(self._poll_ports(), name="bound ports")

    def add_shortcuts(self) -> None:
        """Let the kernel deliver the segments of the body's latest connections with itself."""
        present = _directions(self._sockets(connections=True)) if self._inside else set()
        for direction in [one for one in self._inside if {one, _reverse(one)} <= present][-DIRECTIONS_MAX:]:
            self._shortcuts.add(direction)

    def stop(self) -> None:
        """Stop forwarding packets in both directions, and within the body."""
        self._pause()
        self._shortcuts.clear()

    def _pause(self) -> None:
        if self._network is None:
            return
        self._is_forwarding = False
        self._outputs.unwatch(self._network.tunnel)
        for timer in (self._polling, self._waiting):
            if timer is not None:
                timer.cancel()

    def close(self) -> None:
        """Stop forwarding, and close the devices and sockets."""
        self._pause()
        if self._network is not None:
            self._shortcuts.close()
            self._network.diag.close()
            self._network.counts.close()
            self._network.loopback.close()
            self._network.groups.close()
            for device in (self._network.tunnel, *self._network.others):
                os.close(device)
            self._network = None

    async def flush(self) -> None:
        """Wait until home has all that an ended tree has sent.  Gives up if home answers, and takes nothing more."""
        least_bytes, idle_rounds = math.inf, 0
        while self._has_sent and (sending := list(filter(_has_unacknowledged, self._sockets(connections=True)))):
            unsent_bytes = sum(found.unsent for found in sending)
            idle_rounds = 0 if unsent_bytes < least_bytes else idle_rounds + 1
            if idle_rounds * _POLL_S >= _DRAIN_TIMEOUT_S or self._link.is_closed:
                _log.warning("network.output_not_taken", extra={"bytes": unsent_bytes})
                return
            least_bytes = min(least_bytes, unsent_bytes)
            self._link.post(LastOutput())
            await self._link.delivered()
            await asyncio.sleep(_POLL_S)

    async def drain(self) -> None:
        """Wait until home has all that the stopped body has sent.  Raises TimeoutError if a move would lose some."""
        if self._network is None:
            return
        began_s = self._loop.time()
        while True:
            waited_s, sockets = self._loop.time() - began_s, self._sockets(connections=True)
            sending = set(filter(_has_unacknowledged, sockets)) - _internal(sockets)
            awaited = [found for found in sending if found.inode == 0 or waited_s < _STILL_WRITING_S]
            if waited_s >= _DRAIN_TIMEOUT_S and any(found.unsent > _FIN_BYTES for found in awaited):
                raise TimeoutError("a connection that it has closed is still sending")
            if waited_s >= _DRAIN_TIMEOUT_S or not awaited:
                break
            await asyncio.sleep(_POLL_S)
        while self._read_one():
            pass

    def take_datagrams(self, pids: Iterable[int]) -> list[bytes]:
        """Remove the stopped body's unread datagrams and return them as frames.  The next `start` puts them back."""
        self._unread += take_datagrams(pids)
        return self._unread

    def return_unaccepted(self, pids: Iterable[int]) -> None:
        """Hand the connections that the stopped body has not accepted back to home, which opens them again later."""
        for call in take_unaccepted(pids):
            self._link.post(NotAccepted(call=call))

    @property
    def inside(self) -> list[Direction]:
        """Both directions of each connection that the body has with itself, as (source, port, target, port)."""
        return list(self._inside)

    @property
    def has_unowned_self_connection(self) -> bool:
        """Whether the stopped body has a connection with itself of which one live end has no descriptor.

        Such an end is either not accepted yet, or closed with data still to send.
        """
        inner = _internal(self._sockets(connections=True))
        return any(not one.inode and (one.state in _OPEN or _has_unacknowledged(one)) for one in inner)

    def is_unsettled(self, pids: Collection[int]) -> bool:
        """Whether these stopped processes have a socket that is connecting, or a unix socket in a transient state."""
        return bool(self.connecting()) or has_transient_socket(pids, self.diag_socket)

    @property
    def connections(self) -> set[str]:
        """The links of the body's TCP connections that can still send."""
        found = self._sockets(connections=True)
        return {f"socket:[{one.inode}]" for one in found if one.protocol == TCP and one.state in _OPEN}

    def connecting(self) -> list[InetSocket]:
        """The body's sockets that wait for the answer to their SYN."""
        return [one for one in self._sockets(connections=True) if one.inode and one.state == CONNECTING]

    @property
    def diag_socket(self) -> socket.socket | None:
        """A sock_diag(7) socket in the body's network namespace; None if the body uses this node's network."""
        return self._network.diag if self._network is not None else None

    def connection_ends(self, pids: Iterable[int], callers: Collection[str]) -> dict[str, ConnectionEnd]:
        """The stopped body's ends of TCP connections that home can replace.  Raises OSError."""
        listed = self._sockets(connections=True) if self._inside else []
        return connection_ends(pids, self._inside, listed, callers)

    def count_unaccepted(self) -> int:
        """How many connections the (stopped) body has not accepted."""
        return len(_unaccepted(self._sockets(connections=True)))

    async def read_calls(self, pids: Collection[int]) -> list[tuple[str, UnacceptedConnection]]:
        """The stopped body's `ConnectionEnds.own_calls`.  Raises OSError.

        Clients from outside are handed back to home.
        """
        waiting = _directions(_unaccepted(self._sockets(connections=True)))
        if not waiting:
            return []
        for there in _directions(self.connecting()) & self._inside.keys():  # it would take another's place in a backlog
            for direction in (there, _reverse(there)):
                self._silenced.add(direction)
                self._shortcuts.remove(direction)
        return await read_own_calls(pids, self._inside, lambda call: self._link.post(NotAccepted(call=call)))

    async def pull_from_closed(self, pids: Collection[int]) -> None:
        """See `own_calls.pull_from_closed`."""
        inner = _internal(self._sockets(connections=True)) if self._inside else set()
        closed = (one for one in inner if not one.inode and one.state not in _OPEN and _has_unacknowledged(one))
        if senders := {(normalize_address(one.local), normalize_address(one.remote)) for one in closed}:
            await pull_from_closed(pids, senders)

    def from_home(self, frame: bytes) -> None:
        """Deliver a packet from home.  A client there may have the addresses of an earlier connection of the body.

        The data that an acknowledgement releases is older than any other output that waits, and so is sent at once.
        """
        packet = parse(frame)
        if self._inside and packet is not None and packet.opens:
            self._set_inside(packet, is_inside=False)
        is_ack = packet is not None and packet.protocol == TCP and (packet.accepts or only_acknowledges(packet, frame))
        is_empty = is_ack and self._network is not None and not readable([self._network.tunnel], 0)
        self.frame(frame)
        if is_empty and self._is_forwarding:
            self.send_next()

    def frame(self, frame: bytes) -> None:
        """Deliver a packet to the body.  It is dropped if the queue is full, as on any network."""
        if self._network is None or not self._is_forwarding:
            return
        if is_loopback_6(frame):
            self._network.loopback.put(frame)
        else:
            self._network.groups.join_for(frame)
            with contextlib.suppress(OSError):
                os.write(self._network.tunnel, frame)

    async def free_port(self, protocol: int, *, is_6: bool) -> int:
        """Ask home for a free port; 0 if there is none.  Waits for the answer as long as the guest lives."""
        return await self._ask(ChoosePort(next(self._numbers), protocol, is_6))

    async def is_taken(self, protocol: int, address: Address, options: list[tuple[int, int]]) -> bool:
        """Ask whether another program at home has this address; see CheckPort.  Waits as `free_port` does."""
        return not await self._ask(CheckPort(next(self._numbers), protocol, address, options))

    async def _ask(self, request: ChoosePort | CheckPort) -> int:
        self._port_requests[request.number] = self._loop.create_future()
        try:
            self._link.post(request)
            return await self._port_requests[request.number]
        finally:
            del self._port_requests[request.number]

    def port_found(self, found: PortReply) -> None:
        """Deliver home's answer to `free_port` or `is_taken`."""
        if (asked := self._port_requests.get(found.number)) is not None and not asked.done():
            asked.set_result(found.port if 0 < found.port < 65536 else 0)

    def awaited(self, there: SocketInputReady) -> AnnouncedInput | None:
        """How to detect that the body waits for the input that home has announced; None if the socket is gone."""
        wanted = SocketInputWanted(there.local)
        for found in self._sockets(connections=True):
            has_clients = found.protocol == UDP or found.state == LISTENS
            if found.inode and has_clients and normalize_address(found.local) == there.local:
                return AnnouncedInput(file_of_socket(found.inode), lambda: False, lambda: False, lambda _: wanted)
        return None

    def prepare_port_report(self) -> None:
        """Prepare the first report of bound ports.  An empty one is not sent: home would count it as an effect."""
        self._bound = None if self._bound_sockets() else []

    def _bound_sockets(self) -> list[BoundSocket]:
        return [
            BoundSocket(found.protocol, *found.local, found.unsent if found.protocol == TCP else 0, found.is_6_only)
            for found in self._sockets()
            if found.protocol == UDP or found.state == LISTENS
        ]

    def report_ports(self) -> None:
        """Report the body's bound ports to home if they have changed."""
        present = self._bound_sockets()
        if present != self._bound:
            self._bound = present
            self._link.post(PortsBound(sockets=present))

    def report_ports_before_output(self) -> None:
        """As `report_ports`, but cheap if there were none: listen(2) causes its own report, so only UDP can be new.

        Does nothing if the output is a packet: there are too many of them, and `_read_one` reports what they need.
        """
        if (
            self._network is not None
            and not self._is_sending
            and (self._bound != [] or self._network.counts.udp_in_use)
        ):
            self.report_ports()

    def _sockets(self, *, connections: bool = False) -> list[InetSocket]:
        if self._network is None or not self._network.counts.any_in_use:
            return []
        return inet_sockets(self._network.diag, connections=connections)

    async def _poll_ports(self) -> None:
        while True:
            await self._idle.next_poll(BEAT_S)
            self.report_ports()

    def send_next(self) -> None:
        """Forward a batch of the body's packets, unless the link is full."""
        assert self._network is not None
        if self._link.is_full:
            self.has_backlog = True
            self._outputs.note_read(self)
            self._outputs.unwatch(self._network.tunnel)
            if self._waiting is not None:
                self._waiting.cancel()
            self._waiting = self._loop.call_later(_BUSY_S, self._outputs.watch, self._network.tunnel, self)
        elif not self._send_first():
            self._read(_BATCH)

    def _send_first(self) -> bool:
        """Forward one packet.  Returns whether that was a mere acknowledgement."""
        self._outputs.note_read(self)
        self._is_acknowledgement = False
        return self._is_forwarding and self._read_one() and self._is_acknowledgement

    def send_present(self) -> None:
        """Forward the packets that are waiting."""
        self._read(_QUEUED_MAX)

    def note_asked(self) -> None:
        """Home is being asked about the data so far."""
        self.is_in_flight = False

    def _read(self, count: int) -> None:
        if self._is_forwarding:
            self._outputs.note_read(self)
            self.has_backlog = all(self._read_one() for _ in range(count))

    def _read_one(self) -> bool:
        """Forward one frame from the body.  Returns False if there is none."""
        assert self._network is not None
        try:
            frame = os.read(self._network.tunnel, _FRAME_BYTES)
        except BlockingIOError:
            return False
        packet = parse(frame)
        if packet is None:
            if self._is_own(target_of(frame)):
                self.frame(frame)  # home handles only TCP and UDP; other protocols work within the body
            return True
        if self._silenced and (packet.source, packet.source_port, packet.target, packet.target_port) in self._silenced:
            return True
        if self._is_own(packet.target) and self._stays_inside(packet):
            self._turn_around(packet, frame)
            return True
        if packet.opens if packet.protocol == TCP else not self._is_bound(packet.source_port):
            self.report_ports()  # home may still hold the port of a socket that the body has just closed
        self._has_sent = True
        self._is_acknowledgement = packet.protocol == TCP and only_acknowledges(packet, frame)
        self.is_in_flight |= not self._is_acknowledgement
        self._is_sending = True
        try:
            self._outputs(Frame(data=frame))
        finally:
            self._is_sending = False
        return True

    def _turn_around(self, packet: Packet, frame: bytes) -> None:
        """Deliver a packet that the body has sent to itself, and that has found no shortcut."""
        if packet.protocol == TCP and not packet.opens and self._is_forwarding:
            there = (packet.source, packet.source_port, packet.target, packet.target_port)
            present = _directions(self._sockets(connections=True))
            if {there, _reverse(there)} <= present:
                self._set_inside(packet, is_inside=True)  # its shortcut has made room for a later one
            elif _reverse(there) not in present and only_acknowledges(packet, frame):
                return  # an end that was closed before a move has not moved; it would have reset only for data
        self.frame(frame)

    def _is_own(self, host: bytes) -> bool:
        return host in self._own or (len(host) == 4 and host[0] == 127)

    def _is_bound(self, port: int) -> bool:
        return any(bound.port == port and bound.protocol == UDP for bound in self._bound or ())

    def _stays_inside(self, packet: Packet) -> bool:
        """Whether the packet is for the body itself.  For TCP, that is decided once, when the SYN is sent."""
        there = (packet.source, packet.source_port, packet.target, packet.target_port)
        if packet.protocol == UDP:
            return self._has_receiver(packet)
        if packet.opens:
            self._set_inside(packet, is_inside=self._has_receiver(packet))
        return there in self._inside

    def _set_inside(self, packet: Packet, *, is_inside: bool) -> None:
        """Record whether both ends of the packet's connection are the body's."""
        there = (packet.source, packet.source_port, packet.target, packet.target_port)
        for direction in (there, _reverse(there)):
            self._inside.pop(direction, None)
            if is_inside:
                self._inside[direction] = None
            if is_inside and self._is_forwarding:
                self._shortcuts.add(direction)
            else:
                self._shortcuts.remove(direction)
        while len(self._inside) > _INSIDE_MAX:
            del self._inside[oldest := next(iter(self._inside))]
            self._shortcuts.remove(oldest)

    def _has_receiver(self, packet: Packet) -> bool:
        host, port = packet.destination
        there = {(packet.protocol, at, port) for at in (host, *_ANY)} - self._shared
        return any((found.protocol, *normalize_address(found.local)) in there for found in self._sockets())


def _reverse(direction: Direction) -> Direction:
    return *direction[2:], *direction[:2]


def _directions(sockets: list[InetSocket]) -> set[Direction]:
    """The direction in which each TCP socket sends."""
    ends = ((normalize_address(one.local), normalize_address(one.remote)) for one in sockets if one.protocol == TCP)
    return {(ip_address(near[0]).packed, near[1], ip_address(far[0]).packed, far[1]) for near, far in ends}


def _unaccepted(sockets: list[InetSocket]) -> list[InetSocket]:
    listening = {one.local[1] for one in sockets if one.protocol == TCP and one.state == LISTENS}
    return [one for one in sockets if one.inode == 0 and one.state in _OPEN and one.local[1] in listening]


def _internal(sockets: list[InetSocket]) -> set[InetSocket]:
    """The sockets whose peers are also in the list."""
    directions = {(normalize_address(one.local), normalize_address(one.remote)) for one in sockets}
    return {one for one in sockets if (normalize_address(one.remote), normalize_address(one.local)) in directions}


def _has_unacknowledged(found: InetSocket) -> bool:
    return found.protocol == TCP and found.state != LISTENS and (found.unsent > 0 or found.state in _UNACKNOWLEDGED)
