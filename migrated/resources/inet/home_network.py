"""Home's network proxy: one real socket at home for each TCP or UDP socket of the body.

When the body connects, home first connects to the real peer.  Only if that succeeds is the body's SYN passed to the
proxy namespace, so the body sees a refusal as a refusal.  Where the body listens or has a UDP socket, home binds the
same address (bound_ports.py).  Sockets that were open at departure are inherited from the original process.  All others
are opened with the rights of its user.
"""

import asyncio
import contextlib
import errno
import logging
import os
import socket
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial

from migrated.core.ip_packets import (
    TCP,
    UDP,
    Address,
    Packet,
    is_for_closed_peer,
    parse,
    payload,
    reset_for,
    unreachable,
)
from migrated.linux.credentials import Credentials, acting_as
from migrated.probe.sockets.state import CLOSED, CONNECTING, LISTENING, REFUSED, OpenSocket, tcp_state
from migrated.ptrace.process_state import OpenFile
from migrated.relay.home_end import socket_of
from migrated.relay.read_on_demand import RECALL_PAUSE_S
from migrated.resources.inet.accepted import IncomingConnection, IncomingConnections
from migrated.resources.inet.addresses import BoundSocket, UnacceptedConnection
from migrated.resources.inet.bound_ports import BoundPorts
from migrated.resources.inet.closed_connections import ClosedConnections
from migrated.resources.inet.forwarded_options import apply_change
from migrated.resources.inet.inherited import InheritedSocket
from migrated.resources.inet.messages import (
    ConnectionEnd,
    Frame,
    OptionsChanged,
    SocketInputReady,
    SocketInputWanted,
)
from migrated.resources.inet.proxy_namespace import ProxyNamespace, normalize_address
from migrated.resources.inet.replacement.tcp_queues import SendQueue
from migrated.resources.inet.splice import SplicedConnection, ends_of, send_rest
from migrated.resources.inet.unread import discard_unread_after_close
from migrated.resources.inet.user_sockets import is_in_use, start_connect
from migrated.wire.message_link import MessageLink
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
STREAMS_MAX = 4096
_HANDSHAKE_S = scaled(10.0)
_POLL_S = 0.01
_SETTLING_S = 1.0
_TYPES = {TCP: socket.SOCK_STREAM, UDP: socket.SOCK_DGRAM}
_UNREACHABLE = {errno.ENETUNREACH: 0, errno.EHOSTUNREACH: 1}


@dataclass
class _ProxyListener:
    """A listener in the proxy namespace with the address of a peer to which the body connects.

    `expected` maps the body's source address to the real connection that home has opened for it.
    """

    listener: socket.socket
    expected: dict[Address, socket.socket] = field(default_factory=dict)


class HomeNetwork:
    """The network proxy of one process tree.  For `request_recall`, see HomeRelays; for `linger`, see Home."""

    def __init__(
        self, request_recall: Callable[[], bool], linger: Callable[[Callable[[], Awaitable[None]]], None]
    ) -> None:
        self._request_recall, self._linger = request_recall, linger
        self._user = Credentials(0, 0)
        self._link: MessageLink | None = None
        self._namespace: ProxyNamespace | None = None
        self._connecting: dict[tuple[Address, Address], socket.socket] = {}
        self._withdrawn: set[tuple[Address, Address]] = set()
        """The connects of the stopped body that a restore in place is to begin again."""
        self._listeners: dict[Address, _ProxyListener] = {}
        self._streams: set[SplicedConnection] = set()
        self._undelivered: dict[SplicedConnection, SendQueue] = {}
        """Those whose input had not all reached the host at the last `settled`.  Only this proxy has that data."""
        self._incoming = IncomingConnections(
            self._ensure_namespace, self._arrived, lambda place: self._ports.accept_again(place)
        )
        self._ports = BoundPorts(self._accepted, self._send_frame, self._announce_input)
        self._unread: list[bytes] = []
        self._closed = ClosedConnections()
        self._inherited: list[InheritedSocket] = []
        self._inherited_by_ends: dict[tuple[int, Address, Address], list[InheritedSocket]] = {}
        self._fresh: list[socket.socket] = []
        self._is_held = True

    @property
    def _loop(self) -> asyncio.AbstractEventLoop:
        return asyncio.get_running_loop()

    def keep(self, sockets: list[InheritedSocket]) -> None:
        """Take ownership of the sockets that were open at departure."""
        self._inherited = sockets
        self._inherited_by_ends.clear()
        for kept in sockets:
            ends = kept.found.protocol, kept.found.local, kept.found.remote
            self._inherited_by_ends.setdefault(ends, []).append(kept)

    @property
    def shared(self) -> list[tuple[int, str, int]]:
        """Protocol, host and port of the inherited sockets that processes at home share."""
        return [
            (kept.found.protocol, *normalize_address(kept.found.local)) for kept in self._inherited if kept.is_shared
        ]

    def change_options(self, change: OptionsChanged) -> None:
        """Give the real socket of a connection the options that the body has set."""
        for stream in (one for one in self._streams if one.ends == (change.remote, change.local)):
            try:
                apply_change(stream.outer, change, self._user)
            except OSError as error:
                _log.warning("network.option_not_set", extra={"address": change.remote, "why": str(error)})

    def attach(self, user: Credentials, link: MessageLink) -> None:
        """Serve the body at the other end of `link` as `user`.  It gets no input before `resume`.  Raises OSError."""
        self._user = user
        self._link = link
        self._ports.user = user
        for kept in self._inherited:
            if kept.found.protocol == TCP and kept.found.remote[1]:
                if kept.found.state != CLOSED and not kept.was_used:
                    ends = normalize_address(kept.found.local), normalize_address(kept.found.remote)
                    kept.clear_thresholds()
                    inner = self._ensure_namespace().adopt(ends[1], ends[0])
                    self._add(SplicedConnection(inner, kept.sock, self._ended, kept=kept))
                    kept.was_used = True
            elif kept.found.local[1] and (kept.found.protocol != TCP or kept.found.state == LISTENING):
                self._ports.keep(kept)
                kept.was_used = True

    def hold(self) -> None:
        """The body is frozen: leave its input queued, in the real sockets and in the proxy namespace."""
        self._is_held = True
        self.pause_input()
        if self._namespace is not None:
            self._namespace.pause()

    def pause_input(self) -> None:
        """Stop reading from the peers.  Data already read is still delivered."""
        self._ports.pause()
        for stream in list(self._streams):
            stream.pause_input()

    def hold_clients(self, seconds: float) -> None:
        """After `pause_input`: accept no new client for this long, so that the body can catch up with the others."""
        self._ports.hold_clients(seconds)

    def resume(self) -> None:
        """The body runs: deliver its queued input and resume forwarding."""
        self._is_held = False
        self._withdrawn.clear()
        unread, self._unread = self._unread, []
        for frame in unread:
            self._send_frame(frame)
        self._incoming.resume()
        self._ports.resume()
        for stream in self._streams:
            stream.resume()
        if self._namespace is not None:
            self._namespace.resume()

    def frame(self, frame: bytes) -> None:
        """Handle a packet from the body.  One that cannot be parsed is dropped."""
        packet = parse(frame)
        if packet is None or self._link is None:
            return
        if packet.opens:
            self._open(packet, frame)
        elif packet.protocol == TCP:
            ends = packet.destination, packet.origin
            if (
                is_for_closed_peer(packet)
                and ends[0] not in self._listeners
                and all(one.ends != ends for one in self._streams)
            ):
                self._closed.take_over(ends)
            if answer := self._closed.answer(packet, frame):
                self._send_frame(answer)
            elif answer is None and self._namespace is not None:
                self._namespace.inject(frame)
        else:
            self._ports.send(packet, payload(packet, frame))

    def pass_output(self) -> None:
        """Give the real sockets all of the body's data that they accept now, and acknowledge it to the host."""
        if self._namespace is None or self._is_held:
            return
        for target, proxy in list(self._listeners.items()):
            for _ in range(len(proxy.expected)):
                self._body_connected(target, proxy)
        for stream in list(self._streams):
            stream.pass_output()
        self._namespace.flush()

    def bound(self, sockets: list[BoundSocket]) -> None:
        """Make home's bound ports match the body's listening and UDP `sockets`."""
        self._ports.update(sockets)

    def is_taken(self, protocol: int, address: Address, options: list[tuple[int, int]]) -> bool:
        """Whether another program has this address.  Ports held for the body are left to the host's kernel to judge."""
        kept = {(one.found.protocol, one.found.local[1]) for one in self._inherited}
        is_ours = self._ports.has_port(protocol, address[1]) or (protocol, address[1]) in kept
        return not is_ours and is_in_use(self._user, protocol, address, options)

    def free_ports(self) -> None:
        """The body has ended: release its ports.  Connections stay open until they have forwarded its output."""
        self._ports.close()
        self._incoming.close()
        streaming = {id(stream.kept) for stream in self._streams}
        for kept in self._inherited:
            if id(kept) not in streaming:
                kept.sock.close()
        self.keep([kept for kept in self._inherited if id(kept) in streaming])

    async def settled(self) -> None:
        """Wait until the data read from the peers has reached the host.  Times out if the body's buffers are full."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_SETTLING_S):
                while not (self._incoming.are_settled and all(stream.is_input_delivered for stream in self._streams)):
                    await asyncio.sleep(_POLL_S)
        self._undelivered = {one: one.last_input() for one in self._streams if not one.is_input_delivered}
        self._incoming.withdraw()

    def wanted(self, asked: SocketInputWanted) -> None:
        """The body waits for the announced input of a shared socket: recall it.  See `read_on_demand`."""
        if self._request_recall():
            self._loop.call_later(RECALL_PAUSE_S, self._ports.announce_again, asked.local)
        else:
            self._ports.accept_wanted(asked.local)

    def _announce_input(self, local: Address) -> None:
        if self._link is not None:
            self._link.post(SocketInputReady(local))

    def requeue_unaccepted(self, call: UnacceptedConnection) -> None:
        """Queue a connection that the stopped body has not accepted, to be opened again when it runs."""
        ends = call.remote, call.local
        stream = next((stream for stream in self._streams if stream.ends == ends), None)
        if stream is not None:
            self._streams.discard(stream)
            data = call.data + stream.input_after(len(call.data))
            outer, (_, has_ended) = stream.detach_peer()
            self._incoming.wait(IncomingConnection(outer, call.remote, front=(data, has_ended or call.has_ended)))

    @property
    def unaccepted(self) -> list[IncomingConnection]:
        """The clients that home has accepted and the stopped body has not."""
        return self._incoming.waiting

    def listeners(self, local: Address) -> list[tuple[socket.socket, bool]]:
        """See `BoundPorts.listeners`."""
        return self._ports.listeners(local)

    def deliver_again(self, datagrams: list[bytes]) -> None:
        """Queue the body's unread datagrams, to be delivered first at the next `resume`."""
        self._unread = datagrams

    def original_of(self, found: OpenSocket, pid: int, file: OpenFile) -> tuple[InheritedSocket, int] | None:
        """The inherited socket behind an idle socket of the body, and its descriptor in the deputy `pid`.

        Returns None if the body opened the socket while away, or if the proxy still holds some of its data.
        """
        alike = self._inherited_by_ends.get((found.protocol, found.local, found.remote), [])
        for kept in sorted(alike, key=lambda one: file.fd not in one.numbers.get(pid, [])):
            numbers = kept.numbers.get(pid, [])
            if numbers and (found.local[1] or file.fd in numbers):
                stream = next((stream for stream in self._streams if stream.kept is kept), None)
                if stream is not None and not self._is_drained(stream):
                    return None
                if found.protocol == TCP and kept.found.state == CLOSED:
                    discard_unread_after_close(kept.sock)
                os.set_blocking(kept.sock.fileno(), not file.flags & os.O_NONBLOCK)
                return kept, file.fd if file.fd in numbers else numbers[0]
        return None

    def opened_away(self, found: OpenSocket) -> socket.socket | None:
        """Home's socket to inject for an idle socket that the body opened while away; None if none is equivalent.

        The proxy still owns and uses it until the return is complete.
        """
        local, remote = normalize_address(found.local), normalize_address(found.remote)
        sock: socket.socket | None = None
        if found.protocol not in (TCP, UDP):
            return None
        if found.state == CONNECTING and not (remote[1] and self._withdraw_connect(local, remote)):
            return None
        if not local[1] or found.state in (REFUSED, CONNECTING):  # the caller repeats the connect, if any
            with acting_as(self._user):
                self._fresh.append(sock := socket.socket(found.family, _TYPES[found.protocol]))
        elif found.protocol == TCP and remote[1]:
            ends = remote, local
            stream = next((one for one in self._streams if one.ends == ends and one.kept is None), None)
            if stream is not None and self._is_drained(stream) and ends_of(stream.outer) == ends[::-1]:
                sock = stream.outer
        else:
            sock = self._ports.opened(found.protocol, local)
        return sock if sock is not None and sock.family == found.family else None

    def _withdraw_connect(self, origin: Address, target: Address) -> bool:
        """End home's attempt for a connect of the body.  False if it has succeeded, which the body learns at once.

        If the body stays away, its next SYN starts another attempt.
        """
        if self._has_connected(origin, target) or any(one.ends == (target, origin) for one in self._streams):
            return False
        if (outer := self._connecting.get((origin, target))) is not None:
            if tcp_state(outer) != CONNECTING:
                return False
            self._loop.remove_writer(outer.fileno())
            self._connecting.pop((origin, target)).close()
        self._withdrawn.add((origin, target))
        return True

    def _has_connected(self, origin: Address, target: Address) -> bool:
        return target in self._listeners and origin in self._listeners[target].expected

    def replaceable(self, end: ConnectionEnd) -> tuple[SplicedConnection, bytes] | None:
        """The connection of the captured body's `end`, and all input that the body has not read of it.

        None if the connection is unknown.
        """
        ends = normalize_address(end.found.remote), normalize_address(end.found.local)
        stream = next((one for one in self._streams if one.ends == ends), None)
        if stream is None:
            return None
        if (sent := self._undelivered.get(stream)) is None:
            return stream, end.unread
        lacked = None if end.received is None else sent.lacked_by(end.received)
        return None if lacked is None else (stream, end.unread + lacked)

    def _is_drained(self, stream: SplicedConnection) -> bool:
        """Whether nothing is lost if the captured body gets the real socket in place of this connection."""
        return stream.is_output_forwarded and stream.is_input_delivered and stream not in self._undelivered

    @property
    def needs_polls(self) -> bool:
        """Whether `take_closed` or `look_for_urgent_data` could find anything."""
        return bool(self._inherited or self._streams)

    def look_for_urgent_data(self) -> None:
        """Have the process recalled if one of its connections has urgent data."""
        for stream in () if self._is_held else self._streams:
            stream.look_for_urgent_data()

    def take_closed(self) -> list[InheritedSocket]:
        """Remove and return the inherited sockets that the body has closed, so that the deputies can close them too."""
        in_use = {id(stream.kept) for stream in self._streams} | {id(kept) for kept in self._ports.kept}
        stays: list[InheritedSocket] = []
        closed: list[InheritedSocket] = []
        for kept in self._inherited:
            (closed if kept.was_used and id(kept) not in in_use else stays).append(kept)
        if closed:
            self.keep(stays)
        for kept in closed:
            kept.sock.close()
        return closed

    def close(self) -> None:
        """Close all of the shim's sockets, once they have taken the body's output.  Deputies keep inherited ones."""
        self._link = None
        self._ports.close()
        for stream in list(self._streams):
            if not stream.ended and (output := stream.unforwarded_output()):
                self._linger(partial(send_rest, socket_of(stream.outer.fileno()), output))
            stream.close()
        self._incoming.close()
        for outer in self._connecting.values():
            self._loop.remove_writer(outer.fileno())
            outer.close()
        for target in list(self._listeners):
            self._close_listener(target)
        for sock in (*self._fresh, *(kept.sock for kept in self._inherited)):
            sock.close()
        self._connecting.clear()
        self._streams.clear()
        self._inherited = []
        if self._namespace is not None:
            self._namespace.close()
            self._namespace = None

    def _send_frame(self, frame: bytes) -> None:
        if self._link is not None:
            self._link.post(Frame(data=frame))

    def _send_proxy_frame(self, frame: bytes) -> None:
        if not self._closed.intercept_reset(frame):
            self._send_frame(frame)

    def _ensure_namespace(self) -> ProxyNamespace:
        if self._namespace is None:
            self._namespace = ProxyNamespace(
                self._send_proxy_frame, lambda: self._link is not None and self._link.is_full
            )
            if not self._is_held:
                self._namespace.resume()
        return self._namespace

    def _open(self, packet: Packet, frame: bytes) -> None:
        """Handle a SYN from the body: connect to the real peer."""
        origin, target = packet.origin, packet.destination
        if (ends := (origin, target)) in self._connecting or ends in self._withdrawn or self._has_connected(*ends):
            return  # a retransmitted SYN
        if len(self._connecting) + len(self._streams) >= STREAMS_MAX:
            return
        try:
            outer = start_connect(self._user, origin, target)
        except OSError as error:
            self._refuse(packet, frame, error.errno or 0)
            return
        self._connecting[origin, target] = outer
        self._loop.add_writer(outer.fileno(), self._connect_finished, packet, frame, outer)

    def _connect_finished(self, packet: Packet, frame: bytes, outer: socket.socket) -> None:
        origin, target = packet.origin, packet.destination
        self._loop.remove_writer(outer.fileno())
        del self._connecting[origin, target]
        if error := outer.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            outer.close()
            self._refuse(packet, frame, error)
            return
        try:
            namespace = self._ensure_namespace()
            proxy = self._listeners.get(target) or _ProxyListener(namespace.listen(target))
        except OSError as failure:
            outer.close()
            self._refuse(packet, frame, failure.errno or 0)
            return
        if target not in self._listeners:
            self._listeners[target] = proxy
            self._loop.add_reader(proxy.listener.fileno(), self._body_connected, target, proxy)
        proxy.expected[origin] = outer
        self._loop.call_later(_HANDSHAKE_S, self._handshake_timed_out, target, origin, outer)
        namespace.inject(frame)

    def _body_connected(self, target: Address, proxy: _ProxyListener) -> None:
        try:
            inner, address = proxy.listener.accept()
        except OSError:
            return  # the body has aborted the connection
        outer = proxy.expected.pop(normalize_address(address), None)
        if not proxy.expected:
            self._close_listener(target)
        if outer is None:
            inner.close()
        else:
            self._join(inner, outer)

    def _handshake_timed_out(self, target: Address, origin: Address, outer: socket.socket) -> None:
        """Drop the real connection if the body has not completed its handshake in time."""
        proxy = self._listeners.get(target)
        if proxy is not None and proxy.expected.get(origin) is outer:
            del proxy.expected[origin]
            outer.close()
            if not proxy.expected:
                self._close_listener(target)

    def _close_listener(self, target: Address) -> None:
        proxy = self._listeners.pop(target)
        self._loop.remove_reader(proxy.listener.fileno())
        proxy.listener.close()
        for outer in proxy.expected.values():
            outer.close()

    def _refuse(self, packet: Packet, frame: bytes, error: int) -> None:
        if error in _UNREACHABLE:
            self._send_frame(unreachable(packet, frame, _UNREACHABLE[error]))
        elif error != errno.ETIMEDOUT:
            self._send_frame(reset_for(packet, frame))

    def _accepted(self, place: BoundSocket, outer: socket.socket, address: Address) -> None:
        """Forward a client's connection to the body."""
        self._incoming.make(IncomingConnection(outer, address, place))

    def _arrived(self, inner: socket.socket, call: IncomingConnection) -> None:
        self._join(inner, call.outer, call.front)

    def _join(self, inner: socket.socket, outer: socket.socket, front: tuple[bytes, bool] = (b"", False)) -> None:
        inner.setblocking(False)
        stream = SplicedConnection(inner, outer, self._ended, front=front)
        self._add(stream)
        if not self._is_held:
            stream.resume()

    def _add(self, stream: SplicedConnection) -> None:
        self._streams.add(stream)
        stream.stop_at_urgent_data(self._request_recall)
        if stream.ends is not None:
            self._closed.forget(stream.ends)

    def _ended(self, stream: SplicedConnection) -> None:
        self._streams.discard(stream)
        if stream.is_finished and stream.ends is not None:
            self._closed.add(stream.ends)
