"""The network of a body, at its host: every packet goes home, but for those from the body to itself.

Also tells home where the body listens, before anything the body says afterwards can get there.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import socket
from collections.abc import Collection, Iterable
from ipaddress import ip_address

from migrated.core.addresses import Addresses, BoundSocket
from migrated.core.ip_packets import TCP, UDP, Address, Packet, is_loopback_6, parse, target_of
from migrated.probe.inet_diag import LISTENS, InetSocket, inet_sockets
from migrated.probe.pending_connects import has_transient_socket
from migrated.probe.socket_state import CONNECTING
from migrated.relay.read_on_demand import Awaited, file_of_socket
from migrated.resources.inet.messages import (
    Bound,
    Frame,
    InputAsked,
    InputThere,
    NotAccepted,
    PortAsked,
    PortFound,
    PortTried,
)
from migrated.resources.inet.namespaces import BodyNetwork, furnish
from migrated.resources.inet.proxy_namespace import plain
from migrated.resources.inet.unread import take_calls, take_datagrams
from migrated.wire.link import Link
from omprotocol.rhythm import next_beat_s
from omprotocol.timeouts import scaled

_INSIDE_MAX = 4096
_BATCH = 64
_FRAME_BYTES = 10 + 65535
_BUSY_S = 0.002
_ANY = ("0.0.0.0", "::")
_LAST_WORDS_S = scaled(10.0)
_OUTAGE_S = 0.5
_STILL_WRITING_S = 0.2
"""How long what a stopped body has said through its open sockets may take to reach home; it can travel as well."""
_POLL_S = 0.01
_SPEAKING = {2, 4, 9, 11}
"""SYN_SENT, FIN_WAIT1, LAST_ACK, CLOSING: something was said that nobody has heard."""
_OPEN = {1, 8}
"""ESTABLISHED, CLOSE_WAIT: somebody may still be answered."""


class GuestNetwork:
    """One per guest.  Until `furnish` there is none, and nothing to carry."""

    def __init__(self, link: Link) -> None:
        self._network: BodyNetwork | None = None
        self._link = link
        self._own: set[bytes] = set()
        self._shared: set[tuple[int, str, int]] = set()
        self._has_spoken = False
        self._inside: dict[tuple[bytes, int, bytes, int], None] = {}
        self._bound: list[BoundSocket] | None = None  # home goes by what it was until the first look
        self._timer: asyncio.TimerHandle | None = None
        self._waiting: asyncio.TimerHandle | None = None
        self._carries = False
        self._unread: list[bytes] = []
        self._numbers = itertools.count()
        self._ports_asked: dict[int, asyncio.Future[int]] = {}
        self._loop = asyncio.get_running_loop()

    async def furnish(self, jail_pid: int, addresses: Addresses) -> None:
        """Make the network in the namespace of this process.  Raises OSError."""
        self._own = {ip_address(a.split("/")[0]).packed for known in addresses.interfaces.values() for a in known}
        self._own.add(ip_address("::1").packed)
        self._shared = set(addresses.shared)
        self._inside = dict.fromkeys(addresses.inside)
        namespace = os.open(f"/proc/{jail_pid}/ns/net", os.O_RDONLY | os.O_CLOEXEC)
        try:
            self._network = await asyncio.to_thread(furnish, namespace, addresses)
        finally:
            os.close(namespace)

    def start(self) -> None:
        """The body runs, or goes on here: carry."""
        self.stop()
        if self._network is None:
            return
        self._carries = True
        unread, self._unread = self._unread, []
        for frame in unread:
            self.frame(frame)
        self._loop.add_reader(self._network.tunnel, self._read)
        self._look_again()

    def stop(self) -> None:
        """Carry nothing more, either way."""
        if self._network is None:
            return
        self._carries = False
        self._loop.remove_reader(self._network.tunnel)
        for timer in (self._timer, self._waiting):
            if timer is not None:
                timer.cancel()

    def close(self) -> None:
        """End it."""
        self.stop()
        if self._network is not None:
            self._network.diag.close()
            self._network.counts.close()
            self._network.loopback.close()
            self._network.groups.close()
            for device in (self._network.tunnel, *self._network.others):
                os.close(device)
            self._network = None

    async def written(self) -> None:
        """Wait, not for ever, until home has all that a body which has ended had said.  An outage does not count."""
        loop = asyncio.get_running_loop()
        end_s = loop.time() + _LAST_WORDS_S
        while self._has_spoken and any(map(_is_speaking, self._sockets(connections=True))) and loop.time() < end_s:
            await asyncio.sleep(_POLL_S)
            asked_s = loop.time()
            await self._link.delivered()
            if (waited_s := loop.time() - asked_s) > _OUTAGE_S:
                end_s += waited_s

    async def said(self) -> None:
        """The body is stopped: wait until home has all that it has said, if home can take it."""
        if self._network is None:
            return
        began_s = self._loop.time()
        while (waited_s := self._loop.time() - began_s) < _LAST_WORDS_S:
            sockets = self._sockets(connections=True)
            speaking = set(filter(_is_speaking, sockets)) - _inner(sockets)
            if not any(found.inode == 0 or waited_s < _STILL_WRITING_S for found in speaking):
                break
            await asyncio.sleep(_POLL_S)
        while self._read_one():
            pass

    def take_datagrams(self, family: Iterable[int]) -> list[bytes]:
        """What the (stopped) body has not read of them, as frames; it gets them back at the next `start`."""
        self._unread += take_datagrams(family)
        return self._unread

    def give_up_calls(self, family: Iterable[int]) -> None:
        """The (stopped) body goes on elsewhere: home is to make the calls again that it has not accepted."""
        for call in take_calls(family):
            self._link.post(NotAccepted(call=call))

    @property
    def inside(self) -> list[tuple[bytes, int, bytes, int]]:
        """Ways of the connections that the body has with itself; see Addresses."""
        return list(self._inside)

    @property
    def calls_itself(self) -> bool:
        """Whether the (stopped) body has a connection with itself of which no descriptor holds an end that matters: one
        that is not accepted yet, or one that was closed and has more to say.
        """
        inner = _inner(self._sockets(connections=True))
        return any(not one.inode and (one.state in _OPEN or _is_speaking(one)) for one in inner)

    def is_unsettled(self, family: Collection[int]) -> bool:
        """Whether the body, these (stopped) processes, is making a connection, or see survey/passing.py."""
        is_calling = any(one.inode and one.state == CONNECTING for one in self._sockets(connections=True))
        return is_calling or has_transient_socket(family, self.asking)

    @property
    def asking(self) -> socket.socket | None:
        """For sock_diag(7) in the body's network; None when that is this node's."""
        return self._network.diag if self._network is not None else None

    def waiting_calls(self) -> int:
        """How many connections the (stopped) body has not accepted."""
        found = self._sockets(connections=True)
        listening = {one.local[1] for one in found if one.protocol == TCP and one.state == LISTENS}
        return sum(one.inode == 0 and one.state in _OPEN and one.local[1] in listening for one in found)

    def frame(self, frame: bytes) -> None:
        """A packet for the body.  One that does not fit is lost, as on any network."""
        if self._network is None or not self._carries:
            return
        if is_loopback_6(frame):
            self._network.loopback.put(frame)
        else:
            self._network.groups.join_for(frame)
            with contextlib.suppress(OSError):
                os.write(self._network.tunnel, frame)

    async def free_port(self, protocol: int, *, is_6: bool) -> int:
        """One that is free at home now; 0 when there is none.  Waits for home as long as the guest lives."""
        return await self._ask(PortAsked(next(self._numbers), protocol, is_6))

    async def is_taken(self, protocol: int, address: Address, options: list[tuple[int, int]]) -> bool:
        """Whether another program has it at home; see PortTried.  Waits as `free_port` does."""
        return not await self._ask(PortTried(next(self._numbers), protocol, address, options))

    async def _ask(self, question: PortAsked | PortTried) -> int:
        self._ports_asked[question.number] = self._loop.create_future()
        try:
            self._link.post(question)
            return await self._ports_asked[question.number]
        finally:
            del self._ports_asked[question.number]

    def port_found(self, found: PortFound) -> None:
        """Home's answer to `free_port` or `is_taken`."""
        if (asked := self._ports_asked.get(found.number)) is not None and not asked.done():
            asked.set_result(found.port if 0 < found.port < 65536 else 0)

    def awaited(self, there: InputThere) -> Awaited | None:
        """How to see that the body waits for what home has told of; None when it has no such socket any more."""

        def answer(count: int) -> InputAsked:
            return InputAsked(local=there.local, remote=there.remote, count=count)

        for found in self._sockets(connections=True):
            is_it = (plain(found.local), plain(found.remote)) == (there.local, there.remote)
            if found.protocol == TCP and found.inode and (is_it or self._is_server(found, there)):
                return Awaited(file_of_socket(found.inode), lambda: False, lambda: False, answer)
        return None

    def _is_server(self, found: InetSocket, there: InputThere) -> bool:
        return not there.remote[1] and found.state == LISTENS and plain(found.local) == there.local

    def before_it_runs(self) -> None:
        """The body is complete.  That it cannot be reached need not be told: it would be its first effect at home."""
        self._bound = None if self._places() else []

    def _places(self) -> list[BoundSocket]:
        return [
            BoundSocket(found.protocol, *found.local, found.unsent if found.protocol == TCP else 0)
            for found in self._sockets()
            if found.protocol == UDP or found.state == LISTENS
        ]

    def look(self) -> None:
        """Tell home where the body listens if that has changed."""
        present = self._places()
        if present != self._bound:
            self._bound = present
            self._link.post(Bound(sockets=present))

    def _sockets(self, *, connections: bool = False) -> list[InetSocket]:
        if self._network is None or not self._network.counts.any_in_use:
            return []
        return inet_sockets(self._network.diag, connections=connections)

    def _look_again(self) -> None:
        self.look()
        self._timer = self._loop.call_at(next_beat_s(self._loop.time()), self._look_again)

    def _read(self) -> None:
        assert self._network is not None
        if self._link.is_full:
            self._loop.remove_reader(self._network.tunnel)
            self._waiting = self._loop.call_later(_BUSY_S, self._loop.add_reader, self._network.tunnel, self._read)
            return
        for _ in range(_BATCH):
            if not self._read_one():
                return

    def _read_one(self) -> bool:
        """Carry one frame of the body's; false when there is none."""
        assert self._network is not None
        try:
            frame = os.read(self._network.tunnel, _FRAME_BYTES)
        except BlockingIOError:
            return False
        packet = parse(frame)
        if packet is None:
            if self._is_own(target_of(frame)):
                self.frame(frame)  # home knows TCP and UDP only, but the body may know more
            return True
        if self._is_own(packet.target) and self._stays_inside(packet):
            self.frame(frame)
            return True
        if packet.opens if packet.protocol == TCP else not self._is_bound(packet.source_port):
            self.look()  # home may still listen in place of a socket that the body has just closed
        self._has_spoken = True
        self._link.post(Frame(data=frame))
        return True

    def _is_own(self, host: bytes) -> bool:
        return host in self._own or (len(host) == 4 and host[0] == 127)

    def _is_bound(self, port: int) -> bool:
        return any(place.port == port and place.protocol == UDP for place in self._bound or ())

    def _stays_inside(self, packet: Packet) -> bool:
        """Whether the body talks with itself: it was listening there when the first segment came."""
        there = (packet.source, packet.source_port, packet.target, packet.target_port)
        if packet.protocol == UDP:
            return self._has(packet)
        if packet.opens:
            back = (packet.target, packet.target_port, packet.source, packet.source_port)
            for way in (there, back):
                self._inside.pop(way, None)
                if self._has(packet):
                    self._inside[way] = None
            while len(self._inside) > _INSIDE_MAX:
                del self._inside[next(iter(self._inside))]
        return there in self._inside

    def _has(self, packet: Packet) -> bool:
        host, port = packet.destination
        there = {(packet.protocol, at, port) for at in (host, *_ANY)} - self._shared
        return any((found.protocol, *plain(found.local)) in there for found in self._sockets())


def _inner(sockets: list[InetSocket]) -> set[InetSocket]:
    """Those whose other ends are among them."""
    ways = {(plain(one.local), plain(one.remote)) for one in sockets}
    return {one for one in sockets if (plain(one.remote), plain(one.local)) in ways}


def _is_speaking(found: InetSocket) -> bool:
    return found.protocol == TCP and found.state != LISTENS and (found.unsent > 0 or found.state in _SPEAKING)
