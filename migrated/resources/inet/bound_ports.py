"""Home's counterparts of a body's listening TCP sockets and UDP sockets.

Each is a socket at home with the same address: either inherited from the original process, or opened with its user's
rights.
"""

import asyncio
import contextlib
import errno
import logging
import os
import socket
from collections.abc import Callable
from dataclasses import dataclass, field

from migrated.core.ip_packets import TCP, UDP, Address, Packet, datagram, parse, unreachable
from migrated.linux.credentials import Credentials, acting_as
from migrated.linux.poll import readable
from migrated.resources.inet.addresses import BoundSocket
from migrated.resources.inet.inherited import InheritedSocket
from migrated.resources.inet.proxy_namespace import family_of, normalize_address
from migrated.resources.inet.user_sockets import (
    destination_host,
    failed_datagrams,
    open_listener,
    open_udp,
    set_pktinfo,
    set_recverr,
)
from omprotocol.bounded_dict import BoundedDict

_log = logging.getLogger(__name__)
PORTS_MAX = 1024
_BATCH = 32
_DATAGRAM_BYTES = 65535
_ANCILLARY_BYTES = 256
_ANY = ("0.0.0.0", "::")
_TARGETS_MAX = 256
_UNREACHABLE = {errno.ENETUNREACH: 0, errno.EHOSTUNREACH: 1, errno.ECONNREFUSED: 3}
_Key = tuple[int, str, int]


@dataclass
class _Port:
    """One bound address at home.

    `is_taking`: a connection is on its way to the body, and the next must wait.  `source_by_target`: the source address
    of the body's datagrams to each target, most recent last.  `beside`: further inherited sockets with this address
    (SO_REUSEPORT), which get their share of the traffic from home's kernel.
    """

    sock: socket.socket
    kept: InheritedSocket | None = None
    is_taking: bool = False
    source_by_target: BoundedDict[Address, Address] = field(default_factory=lambda: BoundedDict(_TARGETS_MAX))
    beside: list[InheritedSocket] = field(default_factory=list)

    @property
    def all_kept(self) -> list[InheritedSocket]:
        """The inherited sockets with this address."""
        return [] if self.kept is None else [self.kept, *self.beside]

    @property
    def socks(self) -> list[socket.socket]:
        """All sockets that receive on this address."""
        return [self.sock, *(one.sock for one in self.beside)]

    @property
    def with_sharing(self) -> list[tuple[socket.socket, bool]]:
        """The same, each with whether processes at home share it."""
        return [(one.sock, one.is_shared) for one in self.all_kept] or [(self.sock, False)]

    def stop(self) -> None:
        """Stop accepting and receiving."""
        for sock in self.socks:
            asyncio.get_running_loop().remove_reader(sock.fileno())

    def send(self, packet: Packet, data: bytes) -> None:
        """Send a datagram for the body.  Raises OSError."""
        self.source_by_target[packet.destination] = packet.origin
        try:
            self.sock.sendto(data, socket.MSG_DONTWAIT, packet.destination)
        except OSError as error:
            if error.errno not in _UNREACHABLE:
                raise
            self.sock.sendto(data, socket.MSG_DONTWAIT, packet.destination)  # the error was for an earlier one


class BoundPorts:
    """All bound ports of one process tree.

    `on_call` gets each accepted connection; the port accepts the next after `accept_again`.  `say` sends a frame to the
    body.  `tell` announces a client on a listener that is shared with processes at home; that client is accepted only
    when the body waits for it.
    """

    def __init__(
        self,
        on_call: Callable[[BoundSocket, socket.socket, Address], None],
        say: Callable[[bytes], None],
        tell: Callable[[Address], None],
    ) -> None:
        self.user = Credentials(0, 0)
        self._on_call = on_call
        self._send_frame = say
        self._announce = tell
        self._ports: dict[_Key, _Port] = {}
        self._is_paused = True
        self._holding: asyncio.TimerHandle | None = None

    @property
    def kept(self) -> list[InheritedSocket]:
        """The inherited sockets that are in use as bound ports."""
        return [kept for bound in self._ports.values() for kept in bound.all_kept]

    def keep(self, kept: InheritedSocket) -> None:
        """Serve the port of this inherited socket."""
        key = (kept.found.protocol, *kept.found.local)
        bound = self._ports.setdefault(key, _Port(kept.sock, kept))
        if bound.kept is None or (kept.was_used and kept in bound.all_kept):
            return
        if bound.kept is not kept:
            bound.beside.append(kept)
        if kept.found.protocol == UDP:
            kept.told_arrivals = set_pktinfo(kept.sock, wanted=True)
            kept.told_errors = set_recverr(kept.sock, wanted=True)

    def update(self, sockets: list[BoundSocket]) -> None:
        """Open and close ports so that they match the body's `sockets`."""
        wanted = {(each.protocol, each.host, each.port): each for each in sockets[:PORTS_MAX]}
        for key in self._ports.keys() - wanted.keys():
            all_kept = self._ports[key].all_kept
            self._release(key)
            for kept in (one for one in all_kept if key[0] == TCP and not one.is_shared):
                with contextlib.suppress(OSError):  # refuse clients now; the deputy closes it later
                    kept.sock.shutdown(socket.SHUT_RDWR)
        for key in wanted.keys() - self._ports.keys():
            bound = wanted[key]
            try:
                opened = open_listener if bound.protocol == TCP else open_udp
                self._ports[key] = _Port(opened(self.user, bound.address, bound.backlog, is_6_only=bound.is_6_only))
            except OSError as error:
                _log.warning("network.not_bound", extra={"address": bound.address, "why": str(error)})
                continue
            self._watch(key)

    def opened(self, protocol: int, local: Address) -> socket.socket | None:
        """Home's socket for an address that the body bound while away, if any.  The caller must not close it."""
        bound = self._ports.get((protocol, *local))
        return bound.sock if bound is not None and bound.kept is None else None

    def listeners(self, local: Address) -> list[tuple[socket.socket, bool]]:
        """Home's listeners for this address of the body, each with whether processes at home share it."""
        bound = self._ports.get((TCP, *local))
        return [] if bound is None else bound.with_sharing

    def has_port(self, protocol: int, port: int) -> bool:
        """Whether this port is bound for the body, on any address."""
        return any((key[0], key[2]) == (protocol, port) for key in self._ports)

    def pause(self) -> None:
        """Stop accepting connections and receiving datagrams."""
        self._is_paused = True
        for bound in self._ports.values():
            bound.stop()

    def resume(self) -> None:
        """Accept connections and receive datagrams."""
        self._is_paused = False
        for key in self._ports:
            self._watch(key)

    def hold_clients(self, seconds: float) -> None:
        """While paused: leave new clients in the listeners' queues for this long, even after `resume`."""
        if self._holding is not None:
            self._holding.cancel()
        self._holding = asyncio.get_running_loop().call_later(seconds, self._end_hold)

    def _end_hold(self) -> None:
        self._holding = None
        for key in self._ports:
            self._watch(key)

    def accept_again(self, at: BoundSocket) -> None:
        """Accept on this port again: the previous connection has reached the body, or has failed."""
        key = (at.protocol, at.host, at.port)
        if key in self._ports:
            self._ports[key].is_taking = False
            self._watch(key)

    def send(self, packet: Packet, data: bytes) -> None:
        """Send a datagram for the body, from home's socket with its source address."""
        host, port = packet.origin
        bound = next((self._ports[key] for at in (host, *_ANY) if (key := (UDP, at, port)) in self._ports), None)
        with contextlib.suppress(OSError):  # lost, as datagrams may be
            if bound is not None:
                bound.send(packet, data)
                return
            with acting_as(self.user):  # the body has closed its socket since
                with socket.socket(family_of(packet.origin), socket.SOCK_DGRAM) as once:
                    once.sendto(data, socket.MSG_DONTWAIT, packet.destination)

    def close(self) -> None:
        """Release all ports.  Inherited sockets stay open."""
        for key in list(self._ports):
            self._release(key)

    def _release(self, key: _Key) -> None:
        bound = self._ports.pop(key)
        bound.stop()
        if bound.kept is None:
            bound.sock.close()
        for kept in bound.all_kept if key[0] == UDP else ():
            set_pktinfo(kept.sock, wanted=kept.told_arrivals)
            set_recverr(kept.sock, wanted=kept.told_errors)

    def _watch(self, key: _Key) -> None:
        bound = self._ports[key]
        if self._is_paused or bound.is_taking or (key[0] == TCP and self._holding is not None):
            return
        for sock, is_shared in bound.with_sharing:
            action = self._announce_client if is_shared else self._receive if key[0] == UDP else self._accept
            asyncio.get_running_loop().add_reader(sock.fileno(), action, key, sock)

    def announce_again(self, local: Address) -> None:
        """Go on watching the shared sockets with this address."""
        for key in {(TCP, *local), (UDP, *local)} & self._ports.keys():
            self._watch(key)

    def accept_wanted(self, local: Address) -> None:
        """Accept one client, if any, on a shared listener on which the body waits, and which it cannot be recalled to.

        A blocking one is left to the processes at home: accept(2) would hang whenever they are faster.
        """
        key = (TCP, *local)
        if key in self._ports and not (self._is_paused or os.get_blocking(self._ports[key].sock.fileno())):
            for sock in readable(self._ports[key].socks, 0)[:1]:
                self._accept(key, sock)
            self._watch(key)

    def _announce_client(self, key: _Key, sock: socket.socket) -> None:
        asyncio.get_running_loop().remove_reader(sock.fileno())
        self._announce((key[1], key[2]))

    def _accept(self, key: _Key, sock: socket.socket) -> None:
        """Accept a single connection, so that further clients wait in the listen backlog as usual."""
        bound = self._ports[key]
        try:
            outer, address = sock.accept()
        except OSError:
            return
        bound.is_taking = True
        bound.stop()
        self._on_call(BoundSocket(*key), outer, normalize_address(address))

    def _receive(self, key: _Key, sock: socket.socket) -> None:
        for _ in range(_BATCH):
            try:
                data, ancillary, _, address = sock.recvmsg(_DATAGRAM_BYTES, _ANCILLARY_BYTES, socket.MSG_DONTWAIT)
            except BlockingIOError:
                break
            except OSError:
                continue  # an error report for an earlier datagram
            host = destination_host(ancillary) or key[1]
            with contextlib.suppress(ValueError):
                self._send_frame(datagram(normalize_address(address), normalize_address((host, key[2])), data))
        self._report_failures(self._ports[key])

    def _report_failures(self, bound: _Port) -> None:
        for target, data, error in failed_datagrams(bound.sock):
            source, code = bound.source_by_target.get(target), _UNREACHABLE.get(error)
            if source is not None and code is not None:
                frame = datagram(source, target, data)
                packet = parse(frame)
                assert packet is not None
                self._send_frame(unreachable(packet, frame, code))
