"""Where a body away can be reached: its listening TCP sockets and its UDP sockets, as home has them.

Each is a socket of home with the same address, opened with the rights of the process's user, or the original's own.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import logging
import os
import socket
from collections.abc import Callable
from dataclasses import dataclass, field

from migrated.core.addresses import BoundSocket
from migrated.core.ip_packets import TCP, UDP, Address, Packet, datagram, parse, unreachable
from migrated.linux.credentials import Credentials, acting_as
from migrated.linux.poll import readable
from migrated.resources.inet.inherited import KeptSocket
from migrated.resources.inet.proxy_namespace import family_of, plain
from migrated.resources.inet.user_sockets import (
    arrived_at,
    failed_datagrams,
    listening,
    receiving,
    tell_arrivals,
    tell_errors,
)

_log = logging.getLogger(__name__)
PLACES_MAX = 1024
_BATCH = 32
_DATAGRAM_BYTES = 65535
_ANCILLARY_BYTES = 256
_ANY = ("0.0.0.0", "::")
_TARGETS_MAX = 256
_UNREACHABLE = {errno.ENETUNREACH: 0, errno.EHOSTUNREACH: 1, errno.ECONNREFUSED: 3}
_Key = tuple[int, str, int]


@dataclass
class _Place:
    """One of them; `is_taking`: a call is on its way to the body, the next one waits.

    `said_to`: from which address the body has sent datagrams, by target, the latest last; `beside`: more of the
    original's sockets with this address (SO_REUSEPORT), to which home's kernel gives their share.
    """

    sock: socket.socket
    kept: KeptSocket | None = None
    is_taking: bool = False
    said_to: dict[Address, Address] = field(default_factory=dict)
    beside: list[KeptSocket] = field(default_factory=list)

    @property
    def all_kept(self) -> list[KeptSocket]:
        """The original's own."""
        return [] if self.kept is None else [self.kept, *self.beside]

    @property
    def socks(self) -> list[socket.socket]:
        """All at which something comes in."""
        return [self.sock, *(one.sock for one in self.beside)]

    def stop(self) -> None:
        """Take nothing."""
        for sock in self.socks:
            asyncio.get_running_loop().remove_reader(sock.fileno())

    def send(self, packet: Packet, data: bytes) -> None:
        """Send a datagram of the body's.  Raises OSError."""
        self.said_to.pop(packet.destination, None)
        self.said_to[packet.destination] = packet.origin
        if len(self.said_to) > _TARGETS_MAX:
            del self.said_to[next(iter(self.said_to))]
        try:
            self.sock.sendto(data, socket.MSG_DONTWAIT, packet.destination)
        except OSError as error:
            if error.errno not in _UNREACHABLE:
                raise
            self.sock.sendto(data, socket.MSG_DONTWAIT, packet.destination)  # that was about an earlier one


class Places:
    """All places of one process.  `on_call` gets each connection; the next comes after `accept_again`.  `tell`:
    somebody calls where others at home listen, too; he is accepted for the body when it waits for that.
    """

    def __init__(
        self,
        on_call: Callable[[BoundSocket, socket.socket, Address], None],
        say: Callable[[bytes], None],
        tell: Callable[[Address], None],
    ) -> None:
        self.user = Credentials(0, 0)
        self._on_call = on_call
        self._say = say
        self._tell = tell
        self._places: dict[_Key, _Place] = {}
        self._is_paused = True

    @property
    def kept(self) -> list[KeptSocket]:
        """The original's own among them."""
        return [kept for place in self._places.values() for kept in place.all_kept]

    def keep(self, kept: KeptSocket) -> None:
        """This socket of the original's is such a place."""
        key = (kept.found.protocol, *kept.found.local)
        place = self._places.setdefault(key, _Place(kept.sock, kept))
        if place.kept is None or (kept.was_used and kept in place.all_kept):
            return
        if place.kept is not kept:
            place.beside.append(kept)
        if kept.found.protocol == UDP:
            kept.told_arrivals = tell_arrivals(kept.sock, wanted=True)
            kept.told_errors = tell_errors(kept.sock, wanted=True)

    def update(self, sockets: list[BoundSocket]) -> None:
        """The body can be reached exactly here."""
        wanted = {(each.protocol, each.host, each.port): each for each in sockets[:PLACES_MAX]}
        for key in self._places.keys() - wanted.keys():
            all_kept = self._places[key].all_kept
            self._leave(key)
            for kept in (one for one in all_kept if key[0] == TCP and not one.is_shared):
                with contextlib.suppress(OSError):  # the original closes it soon, but whoever calls now is refused
                    kept.sock.shutdown(socket.SHUT_RDWR)
        for key in wanted.keys() - self._places.keys():
            place = wanted[key]
            try:
                opened = listening if place.protocol == TCP else receiving
                self._places[key] = _Place(opened(self.user, place.address, place.backlog))
            except OSError as error:
                _log.warning("network.not_bound", extra={"address": place.address, "why": str(error)})
                continue
            self._watch(key)

    def opened(self, protocol: int, local: Address) -> socket.socket | None:
        """The socket at a place that the body has found for itself.  It stays ours."""
        place = self._places.get((protocol, *local))
        return place.sock if place is not None and place.kept is None else None

    def has_port(self, protocol: int, port: int) -> bool:
        """Whether one of them has, at any address."""
        return any((key[0], key[2]) == (protocol, port) for key in self._places)

    def pause(self) -> None:
        """Take nothing from anybody."""
        self._is_paused = True
        for place in self._places.values():
            place.stop()

    def resume(self) -> None:
        """Take what comes."""
        self._is_paused = False
        for key in self._places:
            self._watch(key)

    def accept_again(self, at: BoundSocket) -> None:
        """The last call has reached the body, or never will."""
        key = (at.protocol, at.host, at.port)
        if key in self._places:
            self._places[key].is_taking = False
            self._watch(key)

    def send(self, packet: Packet, data: bytes) -> None:
        """A datagram of the body's, from the socket that has its address here."""
        host, port = packet.origin
        place = next((self._places[key] for at in (host, *_ANY) if (key := (UDP, at, port)) in self._places), None)
        with contextlib.suppress(OSError):  # lost, as datagrams may be
            if place is not None:
                place.send(packet, data)
                return
            with acting_as(self.user):  # the body has closed its own since
                with socket.socket(family_of(packet.origin), socket.SOCK_DGRAM) as once:
                    once.sendto(data, socket.MSG_DONTWAIT, packet.destination)

    def close(self) -> None:
        """Be nowhere."""
        for key in list(self._places):
            self._leave(key)

    def _leave(self, key: _Key) -> None:
        place = self._places.pop(key)
        place.stop()
        if place.kept is None:
            place.sock.close()
        for kept in place.all_kept if key[0] == UDP else ():
            tell_arrivals(kept.sock, wanted=kept.told_arrivals)
            tell_errors(kept.sock, wanted=kept.told_errors)

    def _watch(self, key: _Key) -> None:
        place = self._places[key]
        if self._is_paused or place.is_taking:
            return
        for sock, is_shared in [(one.sock, one.is_shared) for one in place.all_kept] or [(place.sock, False)]:
            # Others at home are there to take datagrams; and calls, where accept(2) would wait when they are faster.
            if not (is_shared and (key[0] == UDP or os.get_blocking(sock.fileno()))):
                action = self._receive if key[0] == UDP else self._called if is_shared else self._accept
                asyncio.get_running_loop().add_reader(sock.fileno(), action, key, sock)

    def accept_wanted(self, local: Address) -> None:
        """The body waits for a call here, where others listen, too."""
        key = (TCP, *local)
        if key in self._places and not self._is_paused:
            for sock in readable(self._places[key].socks, 0)[:1]:
                self._accept(key, sock)
            self._watch(key)

    def _called(self, key: _Key, _sock: socket.socket) -> None:
        self._places[key].stop()
        self._tell((key[1], key[2]))

    def _accept(self, key: _Key, sock: socket.socket) -> None:
        """One at a time, so that the others wait in home's queue as they would."""
        place = self._places[key]
        try:
            outer, address = sock.accept()
        except OSError:
            return
        place.is_taking = True
        place.stop()
        self._on_call(BoundSocket(*key), outer, plain(address))

    def _receive(self, key: _Key, sock: socket.socket) -> None:
        for _ in range(_BATCH):
            try:
                data, ancillary, _, address = sock.recvmsg(_DATAGRAM_BYTES, _ANCILLARY_BYTES, socket.MSG_DONTWAIT)
            except BlockingIOError:
                break
            except OSError:
                continue  # about a datagram that did not arrive
            host = arrived_at(ancillary) or key[1]
            with contextlib.suppress(ValueError):
                self._say(datagram(plain(address), plain((host, key[2])), data))
        self._tell_failures(self._places[key])

    def _tell_failures(self, place: _Place) -> None:
        for target, data, error in failed_datagrams(place.sock):
            source, code = place.said_to.get(target), _UNREACHABLE.get(error)
            if source is not None and code is not None:
                frame = datagram(source, target, data)
                packet = parse(frame)
                assert packet is not None
                self._say(unreachable(packet, frame, code))
