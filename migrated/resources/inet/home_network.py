"""The network of a process away, as home has it: a real socket here for every one the body has over there.

A connection that the body opens is first opened here, and only when the other side has accepted does the body's
first segment reach the world that answers it; so a refusal is a refusal.  Where the body listens or has a UDP socket
there is one here with the same address (`places`).  What was open at the departure is the original's own socket.
Everything else is done with the rights of the process's user.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import socket
from dataclasses import dataclass, field
from functools import partial

from migrated.core.addresses import BoundSocket, UnacceptedConnection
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
from migrated.probe.socket_state import CLOSED, LISTENING, REFUSED, OpenSocket
from migrated.ptrace.process_state import OpenFile
from migrated.resources.inet.accepted import Call, IncomingCalls
from migrated.resources.inet.bound_ports import Places
from migrated.resources.inet.closed_connections import Finished
from migrated.resources.inet.inherited import KeptSocket
from migrated.resources.inet.messages import Frame, InputAsked, InputThere
from migrated.resources.inet.proxy_namespace import World, plain
from migrated.resources.inet.splice import Stream, ends_of
from migrated.resources.inet.unread import forget_last_words
from migrated.resources.inet.user_sockets import calling, is_in_use
from migrated.wire.link import Link
from omprotocol.timeouts import scaled

STREAMS_MAX = 4096
_HANDSHAKE_S = scaled(10.0)
_LAST_WORDS_S = scaled(60.0)
_POLL_S = 0.01
_SETTLING_S = 1.0
_NOBODY: Address = ("", 0)
_TYPES = {TCP: socket.SOCK_STREAM, UDP: socket.SOCK_DGRAM}
_UNREACHABLE = {errno.ENETUNREACH: 0, errno.EHOSTUNREACH: 1}


@dataclass
class _Door:
    """Somebody whom the body calls; `expected`: its address -> the connection that was opened for it here."""

    listener: socket.socket
    expected: dict[Address, socket.socket] = field(default_factory=dict)


class HomeNetwork:
    """One per process away."""

    def __init__(self) -> None:
        self._user = Credentials(0, 0)
        self._link: Link | None = None
        self._world: World | None = None
        self._calls: dict[tuple[Address, Address], socket.socket] = {}
        self._doors: dict[Address, _Door] = {}
        self._streams: set[Stream] = set()
        self._incoming = IncomingCalls(self._the_world, self._arrived, lambda place: self._places.accept_again(place))
        self._places = Places(self._accepted, self._say, lambda local: self._tell(local, _NOBODY))
        self._unread: list[bytes] = []
        self._finished = Finished()
        self._kept: list[KeptSocket] = []
        self._kept_between: dict[tuple[int, Address, Address], list[KeptSocket]] = {}
        self._fresh: list[socket.socket] = []
        self._is_held = True

    @property
    def _loop(self) -> asyncio.AbstractEventLoop:
        return asyncio.get_running_loop()

    def keep(self, sockets: list[KeptSocket]) -> None:
        """These were open at the departure; they are owned from here on."""
        self._kept = sockets
        self._kept_between.clear()
        for kept in sockets:
            ends = kept.found.protocol, kept.found.local, kept.found.remote
            self._kept_between.setdefault(ends, []).append(kept)

    @property
    def shared(self) -> list[tuple[int, str, int]]:
        """Where it can be reached with others: protocol, host and port."""
        return [(kept.found.protocol, *plain(kept.found.local)) for kept in self._kept if kept.is_shared]

    def attach(self, user: Credentials, link: Link) -> None:
        """The body of this user is at the other end of `link`; it hears nothing before `resume`.  Raises OSError."""
        self._user = user
        self._link = link
        self._places.user = user
        for kept in self._kept:
            if kept.found.protocol == TCP and kept.found.remote[1]:
                if kept.found.state != CLOSED and not kept.was_used:
                    ends = plain(kept.found.local), plain(kept.found.remote)
                    inner = self._the_world().adopt(ends[1], ends[0])
                    tell = partial(self._tell, *ends) if kept.is_shared else None
                    self._add(Stream(inner, kept.sock, self._ended, kept=kept, tell=tell))
                    kept.was_used = True
            elif kept.found.local[1] and (kept.found.protocol != TCP or kept.found.state == LISTENING):
                self._places.keep(kept)
                kept.was_used = True

    def hold(self) -> None:
        """The body stands still: what is said to it waits, in the sockets and on the way."""
        self._is_held = True
        self.pause_input()
        if self._world is not None:
            self._world.pause()

    def pause_input(self) -> None:
        """Take nothing more for the body from anybody; what is on its way goes on."""
        self._places.pause()
        for stream in self._streams:
            stream.pause_input()

    def resume(self) -> None:
        """The body runs."""
        self._is_held = False
        unread, self._unread = self._unread, []
        for frame in unread:
            self._say(frame)
        self._incoming.resume()
        self._places.resume()
        for stream in self._streams:
            stream.resume()
        if self._world is not None:
            self._world.resume()

    def frame(self, frame: bytes) -> None:
        """Take a packet of the body's; what is not understood is dropped."""
        packet = parse(frame)
        if packet is None or self._link is None:
            return
        if packet.opens:
            self._open(packet, frame)
        elif packet.protocol == TCP:
            ends = packet.destination, packet.origin
            if (
                is_for_closed_peer(packet)
                and ends[0] not in self._doors
                and all(one.ends != ends for one in self._streams)
            ):
                self._finished.take_over(ends)
            if answer := self._finished.answer(packet, frame):
                self._say(answer)
            elif answer is None and self._world is not None:
                self._world.say(frame)
        else:
            self._places.send(packet, payload(packet, frame))

    def bound(self, sockets: list[BoundSocket]) -> None:
        """The body listens, and has UDP sockets, exactly at these addresses."""
        self._places.update(sockets)

    def is_taken(self, protocol: int, address: Address, options: list[tuple[int, int]]) -> bool:
        """Whether another program has this address.  Of a port that we hold for the body, its own kernel knows best."""
        kept = {(one.found.protocol, one.found.local[1]) for one in self._kept}
        is_ours = self._places.has_port(protocol, address[1]) or (protocol, address[1]) in kept
        return not is_ours and is_in_use(self._user, protocol, address, options)

    def free_ports(self) -> None:
        """The body has ended: listen nowhere for it.  Connections stay until they have passed on what it has said."""
        self._places.close()
        self._incoming.close()
        streaming = {id(stream.kept) for stream in self._streams}
        for kept in self._kept:
            if id(kept) not in streaming:
                kept.sock.close()
        self.keep([kept for kept in self._kept if id(kept) in streaming])

    async def written(self) -> None:
        """Wait until the peers have taken all that the body, which has ended, had said; not for ever."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_LAST_WORDS_S):
                while any(not stream.has_passed_on for stream in self._streams):
                    await asyncio.sleep(_POLL_S)

    async def settled(self) -> None:
        """Wait until what was taken from the peers has reached the body's machine, unless it has no room for that."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_SETTLING_S):
                while not (self._incoming.are_settled and all(stream.has_arrived for stream in self._streams)):
                    await asyncio.sleep(_POLL_S)
        self._incoming.withdraw()

    def wanted(self, asked: InputAsked) -> None:
        """The body waits for what it was told of."""
        if not asked.remote[1]:
            self._places.accept_wanted(asked.local)
        for stream in self._streams:
            if stream.ends == (asked.remote, asked.local):
                stream.want(asked.count)

    def _tell(self, local: Address, remote: Address) -> None:
        if self._link is not None:
            self._link.post(InputThere(local=local, remote=remote))

    def call_again(self, call: UnacceptedConnection) -> None:
        """The body, which is stopped, has not accepted this one: it is made once more when it runs."""
        ends = call.remote, call.local
        stream = next((stream for stream in self._streams if stream.ends == ends), None)
        if stream is not None:
            self._streams.discard(stream)
            outer, (data, has_ended) = stream.part()
            self._incoming.wait(Call(outer, call.remote, front=(call.data + data, has_ended or call.has_ended)))

    def deliver_again(self, datagrams: list[bytes]) -> None:
        """The body has not read these: they come first when it runs elsewhere."""
        self._unread = datagrams

    def original_of(self, found: OpenSocket, pid: int, file: OpenFile) -> tuple[KeptSocket, int] | None:
        """What the original `pid` has for a socket of its body, a quiet one, and its descriptor for that; None when the
        body opened it while away.
        """
        alike = self._kept_between.get((found.protocol, found.local, found.remote), [])
        for kept in sorted(alike, key=lambda one: file.fd not in one.numbers.get(pid, [])):
            numbers = kept.numbers.get(pid, [])
            if numbers and (found.local[1] or file.fd in numbers):
                stream = next((stream for stream in self._streams if stream.kept is kept), None)
                if stream is not None and not stream.has_passed_on:
                    return None
                if found.protocol == TCP and kept.found.state == CLOSED:
                    forget_last_words(kept.sock)
                os.set_blocking(kept.sock.fileno(), not file.flags & os.O_NONBLOCK)
                return kept, file.fd if file.fd in numbers else numbers[0]
        return None

    def opened_away(self, found: OpenSocket) -> socket.socket | None:
        """What there is here for a quiet socket that the body has opened while away, and is to have at home; None when
        that would be another one.  It stays ours, and in use, until the body is at home.
        """
        local, remote = plain(found.local), plain(found.remote)
        sock: socket.socket | None = None
        if found.protocol not in (TCP, UDP):
            return None
        if not local[1] or found.state == REFUSED:  # then its port is one that the kernel has chosen
            with acting_as(self._user):
                self._fresh.append(sock := socket.socket(found.family, _TYPES[found.protocol]))
        elif found.protocol == TCP and remote[1]:
            ends = remote, local
            stream = next((one for one in self._streams if one.ends == ends and one.kept is None), None)
            if (
                stream is not None
                and stream.has_passed_on
                and stream.has_arrived
                and ends_of(stream.outer) == ends[::-1]
            ):
                sock = stream.outer
        else:
            sock = self._places.opened(found.protocol, local)
        return sock if sock is not None and sock.family == found.family else None

    def take_closed(self) -> list[KeptSocket]:
        """Sockets that the body has closed since the last time, so that the original should."""
        in_use = {id(stream.kept) for stream in self._streams} | {id(kept) for kept in self._places.kept}
        stays: list[KeptSocket] = []
        closed: list[KeptSocket] = []
        for kept in self._kept:
            (closed if kept.was_used and id(kept) not in in_use else stays).append(kept)
        if closed:
            self.keep(stays)
        for kept in closed:
            kept.sock.close()
        return closed

    def close(self) -> None:
        """End everything that is open, but for what is the original's own."""
        self._link = None
        self._places.close()
        for stream in list(self._streams):
            stream.close()
        self._incoming.close()
        for outer in self._calls.values():
            self._loop.remove_writer(outer.fileno())
            outer.close()
        for target in list(self._doors):
            self._shut(target)
        for sock in (*self._fresh, *(kept.sock for kept in self._kept)):
            sock.close()
        self._calls.clear()
        self._streams.clear()
        self._kept = []
        if self._world is not None:
            self._world.close()
            self._world = None

    def _say(self, frame: bytes) -> None:
        if self._link is not None:
            self._link.post(Frame(data=frame))

    def _say_for_world(self, frame: bytes) -> None:
        if not self._finished.breaks_off(frame):
            self._say(frame)

    def _the_world(self) -> World:
        if self._world is None:
            self._world = World(self._say_for_world, lambda: self._link is not None and self._link.is_full)
            if not self._is_held:
                self._world.resume()
        return self._world

    def _open(self, packet: Packet, frame: bytes) -> None:
        """The body calls somebody: call them from here."""
        origin, target = packet.origin, packet.destination
        if (origin, target) in self._calls or (target in self._doors and origin in self._doors[target].expected):
            return  # said again, since nobody has answered yet
        if len(self._calls) + len(self._streams) >= STREAMS_MAX:
            return
        try:
            outer = calling(self._user, origin, target)
        except OSError as error:
            self._refuse(packet, frame, error.errno or 0)
            return
        self._calls[origin, target] = outer
        self._loop.add_writer(outer.fileno(), self._answered, packet, frame, outer)

    def _answered(self, packet: Packet, frame: bytes, outer: socket.socket) -> None:
        origin, target = packet.origin, packet.destination
        self._loop.remove_writer(outer.fileno())
        del self._calls[origin, target]
        if error := outer.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            outer.close()
            self._refuse(packet, frame, error)
            return
        try:
            world = self._the_world()
            door = self._doors.get(target) or _Door(world.listen(target))
        except OSError as failure:
            outer.close()
            self._refuse(packet, frame, failure.errno or 0)
            return
        if target not in self._doors:
            self._doors[target] = door
            self._loop.add_reader(door.listener.fileno(), self._entered, target, door)
        door.expected[origin] = outer
        self._loop.call_later(_HANDSHAKE_S, self._give_up, target, origin, outer)
        world.say(frame)

    def _entered(self, target: Address, door: _Door) -> None:
        try:
            inner, address = door.listener.accept()
        except OSError:
            return  # the body has thought better of it
        outer = door.expected.pop(plain(address), None)
        if not door.expected:
            self._shut(target)
        if outer is None:
            inner.close()
        else:
            self._join(inner, outer)

    def _give_up(self, target: Address, origin: Address, outer: socket.socket) -> None:
        """The body has not gone on with a connection that was accepted."""
        door = self._doors.get(target)
        if door is not None and door.expected.get(origin) is outer:
            del door.expected[origin]
            outer.close()
            if not door.expected:
                self._shut(target)

    def _shut(self, target: Address) -> None:
        door = self._doors.pop(target)
        self._loop.remove_reader(door.listener.fileno())
        door.listener.close()
        for outer in door.expected.values():
            outer.close()

    def _refuse(self, packet: Packet, frame: bytes, error: int) -> None:
        if error in _UNREACHABLE:
            self._say(unreachable(packet, frame, _UNREACHABLE[error]))
        elif error != errno.ETIMEDOUT:
            self._say(reset_for(packet, frame))

    def _accepted(self, place: BoundSocket, outer: socket.socket, address: Address) -> None:
        """Somebody calls the body."""
        self._incoming.make(Call(outer, address, place))

    def _arrived(self, inner: socket.socket, call: Call) -> None:
        self._join(inner, call.outer, call.front)

    def _join(self, inner: socket.socket, outer: socket.socket, front: tuple[bytes, bool] = (b"", False)) -> None:
        inner.setblocking(False)
        stream = Stream(inner, outer, self._ended, front=front)
        self._add(stream)
        if not self._is_held:
            stream.resume()

    def _add(self, stream: Stream) -> None:
        self._streams.add(stream)
        if stream.ends is not None:
            self._finished.forget(stream.ends)

    def _ended(self, stream: Stream) -> None:
        self._streams.discard(stream)
        if stream.is_finished and stream.ends is not None:
            self._finished.add(stream.ends)
