"""The home ends of everything a process left behind: its pipes, its terminal and its connected unix sockets.

Holds a copy of each description of the original (pidfd_getfd) and, beside it, a non-blocking one of our own for
reading and writing, because flags on the original's description are shared with its shell; a socket has only one.
Survives a change of the guest's node: `detach` keeps what the last guest had not read in front of what comes next, and
what nobody at home has read yet.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import socket
from collections.abc import Callable, Container, Mapping
from dataclasses import dataclass, field
from functools import partial

from migrated.linux.socket_options import Option, set_options
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.pipe_peers import OtherEnds
from migrated.probe.tree import PIPES, Survey
from migrated.probe.unix_diag import place_of, unix_sockets
from migrated.ptrace.process_state import OpenFile
from migrated.relay.datagram_ends import AddressedSink, AddressedSource, SharedAddressedSource, name_if_addressed
from migrated.relay.ends import Post, Sink, hung_up
from migrated.relay.home_end import NEW_SOCKET, HomeRelay, listens, peer_of, socket_of, type_of
from migrated.relay.input_messages import InputWanted, KeysFlushed, KeysLeft, ShownRead
from migrated.relay.packet_ends import PacketSink
from migrated.relay.read_on_demand import OnDemand, SharedSocketSource
from migrated.relay.reopen import own_description
from migrated.relay.socket_ends import SocketSink, SocketSource
from migrated.relay.socket_messages import Answered, CalledByName, Closed, Incoming
from migrated.relay.spec import FIRST_NEW, LAST_NEW, RelaySpec
from migrated.resources.tty.home_input import HomeTerminalSource
from migrated.resources.unix.datagram_return import fits
from migrated.resources.unix.listen_home import HomeListener, SharedListener
from migrated.wire.messages import AnyMessage, Broken, Data, EndOfInput, Taken


@dataclass
class HomeRelays:
    """All relays of one process."""

    relays: list[HomeRelay] = field(default_factory=list)
    _post: Post | None = None
    _sender: tuple[int, int, int] = (0, 0, 0)
    _is_paused: bool = False
    _call_home: Callable[[], None] | None = None

    @classmethod
    def take(cls, found: Survey, elsewhere: dict[str, OtherEnds]) -> HomeRelays:
        """Copy what is relayed out of the family.  Raises OSError when a process is gone."""
        taken = cls()
        try:
            for number, (pid, descriptor) in enumerate(found.relayed):
                numbers = {
                    one.facts.pid: [entry.fd for entry in one.descriptors if entry.key == descriptor.key]
                    for one in found.everyone
                }
                holders = {holder: fds for holder, fds in numbers.items() if fds}
                relay = HomeRelay(number, descriptor, copy_descriptor(pid, descriptor.fd), holders)
                taken.relays.append(relay)
                others = elsewhere.get(descriptor.key, [])
                if relay.is_socket:
                    relay.is_shared = bool(others)
                    if listens(relay.fd) and not others:
                        relay.place = place_of(pid, unix_sockets()[descriptor.inode])
                elif descriptor.kind in PIPES:
                    relay.know_pipe(others)
        except OSError:
            taken.close()
            raise
        return taken

    @property
    def terminal(self) -> HomeRelay | None:
        """The relay of the terminal, if there is one."""
        return next((relay for relay in self.relays if relay.is_terminal), None)

    def specs(self, keys: dict[int, str] | None = None, unread: dict[int, bytes] | None = None) -> list[RelaySpec]:
        """What a guest shim must build; `keys` and `unread` are the last guest's when the images come from there.

        A FIFO or socket that the body has closed since is not among them.
        """
        return [
            relay.spec((keys or {}).get(relay.number, relay.key), (unread or {}).get(relay.number, b""))
            for relay in self.relays
            if (keys is None or relay.number in keys or relay.descriptor.kind not in ("fifo", "unix"))
            and (relay.fd >= 0 or not relay.is_socket)
        ]

    def attach(
        self,
        post: Post,
        in_foreground: Callable[[], bool],
        sender: tuple[int, int, int],
        call_home: Callable[[], None] | None = None,
    ) -> None:
        """Begin to carry output; input waits for `resume_input`.  The terminal is read while `in_foreground`; `sender`:
        process, user and group in whose name sockets are written to; `call_home`: see SocketSource.
        """
        self._post, self._sender, self._call_home = post, sender, call_home
        for relay in self.relays:
            if relay.fd < 0 or (relay.is_terminal and hung_up(relay.fd)):
                continue
            if relay.is_socket:
                self._attach_socket(relay, post)
            elif relay.outward:
                sink = Sink if relay.is_terminal else PacketSink
                relay.sink = sink(relay.number, own_description(relay.fd, os.O_WRONLY), post)
            if relay.sink is not None and relay.rest:
                rest, relay.rest = relay.rest, b""
                relay.sink.give(rest)
            if relay.is_socket:
                continue
            if relay.is_terminal:
                fd = own_description(relay.fd, os.O_RDONLY)
                relay.source = HomeTerminalSource(relay.number, fd, post, in_foreground, relay.numbers)
            elif relay.inward:
                relay.source = relay.pipe_source(post, call_home)

    def _attach_socket(self, relay: HomeRelay, post: Post) -> None:
        if relay.is_waiting:
            return
        if listens(relay.fd):
            listener = SharedListener if relay.is_shared else HomeListener
            relay.source = listener(relay.number, socket_of(relay.fd), post, partial(self._accepted, relay.number))
            return
        source: type[SocketSource]
        if name_if_addressed(relay.fd):
            source = SharedAddressedSource if relay.is_shared else AddressedSource
        else:
            source = SharedSocketSource if relay.is_shared else SocketSource
            relay.sink = self._socket_sink(relay, post)
        relay.source = source(
            relay.number, socket_of(relay.fd), post, _is_never, paused=True, call_home=self._call_home
        )

    def _socket_sink(self, relay: HomeRelay, post: Post) -> SocketSink:
        sock = socket_of(relay.fd)
        if not relay.address:
            return SocketSink(relay.number, sock, post, _is_never, self._sender)
        address = os.dup(relay.address) if isinstance(relay.address, int) else relay.address
        return AddressedSink(relay.number, sock, post, _is_never, self._sender, address, self._named)

    def _named(self, name: bytes) -> socket.socket | None:
        for relay in self.relays:
            if relay.is_socket and relay.fd >= 0 and type_of(relay.fd) == socket.SOCK_DGRAM and relay.own_name == name:
                return socket_of(relay.fd)
        return None

    def _accepted(self, listener: int, caller: socket.socket) -> None:
        relay = self.keep(random.randrange(FIRST_NEW, LAST_NEW), caller)
        relay.listener = listener
        self._announce(relay)

    def _announce(self, relay: HomeRelay) -> None:
        assert self._post is not None
        self._post(Incoming(relay=relay.number, listener=relay.listener, peer=peer_of(relay.fd)))

    def keep(self, number: int, sock: socket.socket) -> HomeRelay:
        """Carry a socket, which is owned, from the next `attach` on; it is forgotten if the body goes on before."""
        relay = HomeRelay(number, NEW_SOCKET, sock.detach())
        self.relays.append(relay)
        return relay

    def add(
        self, number: int, sock: socket.socket, place: tuple[str, bytes] = ("", b""), address: int | bytes = b""
    ) -> None:
        """Carry a socket that the body has connected, or at which it listens in `place`, since it is away; with an
        `address`, by which several send there.  Owns them.
        """
        assert self._post is not None
        relay = self.keep(number, sock)
        relay.place, relay.address = place, address
        self._begin(relay, self._post)

    def _begin(self, relay: HomeRelay, post: Post) -> None:
        """Carry a new socket.  What would be read for a body that is on its way would go to where it was."""
        self._attach_socket(relay, post)
        if relay.source is not None and not self._is_paused:
            relay.source.resume()

    def handle(self, message: AnyMessage) -> None:
        """Take a relay message of the guest; one about an unknown relay is ignored."""
        match message:
            case Data(relay=number, data=data):
                relay = self.find(number)
                if relay is not None and relay.sink is not None:
                    relay.sink.data(data)
                elif relay is not None and relay.is_lent and relay.fd >= 0:
                    relay.take_back(data)
            case Taken(relay=number, count=count):
                relay = self.find(number)
                if relay is not None and relay.source is not None:
                    relay.source.taken(count)
            case InputWanted() | ShownRead() | KeysLeft() | KeysFlushed():
                relay = self.find(message.relay)
                if relay is not None and isinstance(relay.source, OnDemand):
                    relay.source.hear(message)
            case EndOfInput(relay=number):
                relay = self.find(number)
                if relay is not None and relay.sink is not None and not relay.is_terminal:
                    relay.sink.end()
            case Broken(relay=number):
                relay = self.find(number)
                if relay is not None and relay.source is not None and not relay.is_terminal:
                    relay.source.hang_up()
            case CalledByName(relay=number, name=name):
                self._call(number, name, name if message.with_sender else b"")
            case Answered(relay=number):
                relay = self.find(number)
                if relay is not None and relay.is_waiting and self._post is not None:
                    relay.listener = -1
                    self._begin(relay, self._post)
            case Closed(relay=number):
                relay = self.find(number)
                if relay is not None and relay.is_waiting:
                    self.release(relay)
                elif relay is not None and relay.source is not None and relay.is_socket:
                    relay.is_closed = True
                    relay.source.close()
                    if relay.sink is not None:
                        relay.sink.leave()
            case _:
                return

    def _call(self, number: int, name: bytes, address: bytes) -> None:
        """Whoever has this abstract name may have gone, which is told when something is sent there."""
        if self._post is not None and name.startswith(b"\0") and not self.connect(number, name):
            sock = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
            with contextlib.suppress(OSError):
                sock.connect(name)
            self.add(number, sock, address=address)
            self._post(Answered(relay=number))

    def connect(self, number: int, to: str | bytes) -> bool:
        """Connect the socket of a relay, as the body has done with its own; false when there is no such relay."""
        relay = self.find(number)
        if relay is not None:
            with socket_of(relay.fd) as sock, contextlib.suppress(OSError):  # who was there has gone
                sock.connect(to)
        return relay is not None

    async def written(self, timeout_s: float | None) -> bool:
        """Wait until all output is at its place; False when a reader does not take it within `timeout_s`."""
        try:
            async with asyncio.timeout(timeout_s):
                for relay in self.relays:
                    if relay.sink is not None:
                        await relay.sink.written()
        except TimeoutError:
            return False
        return True

    def widen(self) -> bool:
        """Put all output into its pipes now, read or not; False when one cannot hold it."""
        fitted = [relay.sink.widen() for relay in self.relays if relay.sink is not None]
        return all(fitted)

    def pause_input(self) -> None:
        """Read nothing more at home until `resume_input`."""
        self._is_paused = True
        for relay in self.relays:
            if relay.source is not None:
                relay.source.pause()

    def resume_input(self, *, terminal_input: bool) -> None:
        """Read at home; `terminal_input` false leaves what is typed to the shell.  What is in front goes first."""
        self._is_paused = False
        for relay in [one for one in self.relays if one.descriptor.fd < 0 and not (one.source or one.sink)]:
            if relay.is_waiting:
                self._announce(relay)
            else:
                self.release(relay)
        for relay in self.relays:
            if relay.sink is not None:
                relay.sink.count_given()
                if relay.descriptor.kind == "pipe":
                    relay.sink.heed_readers()
            if relay.source is None:
                if relay.is_terminal and self._post is not None:
                    self._post(EndOfInput(relay=relay.number))
                continue
            relay.drop_copied()
            if relay.front:
                front, relay.front = relay.front, b""
                relay.source.put_in_front(front)
            if terminal_input or not relay.is_terminal:
                relay.source.resume()

    def call_no_more(self) -> None:
        """The process was called home and cannot come: read on."""
        self._call_home = None
        for relay in self.relays:
            if isinstance(relay.source, SocketSource):
                relay.source.call_no_more()
                if not self._is_paused:
                    relay.source.resume()

    def detach(self, unread: dict[int, bytes]) -> None:
        """Stop carrying; `unread` came back from the guest and goes in front, unless the next one has it."""
        for relay in self.relays:
            if relay.sink is not None:
                relay.rest = relay.sink.unwritten()
            for end in (relay.source, relay.sink):
                if end is not None:
                    end.close()
            relay.source = relay.sink = None
            front = unread.get(relay.number, b"")
            relay.front = b"" if relay.goes_ahead(front) else front

    def set_sockets(self, numbers: Mapping[str, int], files: list[OpenFile], options: dict[str, list[Option]]) -> None:
        """Have the original's sockets be set as the body's are; `numbers`: relays by the body's links."""
        for file in files:
            relay = self.find(numbers.get(file.link, -1))
            if relay is not None and relay.is_socket and relay.fd >= 0:
                os.set_blocking(relay.fd, not file.flags & os.O_NONBLOCK)
                with socket_of(relay.fd) as sock:
                    # Should it stay away after all, its relay would take credentials for descriptors.
                    set_options(sock, (one for one in options.get(file.link, ()) if one[1] != socket.SO_PASSCRED))

    def carry_fifo(self, relay: HomeRelay) -> None:
        """Begin to carry a FIFO at whose other end somebody has come, or go on with it."""
        assert self._post is not None
        if relay.outward:
            relay.sink = PacketSink(relay.number, own_description(relay.fd, os.O_WRONLY), self._post)
            return
        if relay.source is not None:
            relay.source.close()
        relay.source = relay.pipe_source(self._post, self._call_home)
        if not self._is_paused:
            relay.source.resume()

    def gifts(self, links: Mapping[int, str], pid: int) -> dict[str, int]:
        """Our descriptors of the sockets that the body of `pid` has and the original has not, by its links of them."""
        return {
            links[relay.number]: relay.fd
            for relay in self.relays
            if relay.is_socket and relay.fd >= 0 and relay.number in links and not relay.numbers.get(pid)
        }

    def reasons_against_return(self, unread: Mapping[int, bytes]) -> list[str]:
        """What cannot be put back into the original: bytes in front of those that its socket or pipe holds."""
        waiting = sum(relay.is_socket and not fits(relay, unread.get(relay.number, b"")) for relay in self.relays)
        reasons = [f"{waiting} of its unix sockets hold what it has not read"] if waiting else []
        if any(relay.is_lent and (relay.front or unread.get(relay.number)) for relay in self.relays):
            reasons.append("it has not read what it was given of a pipe that others read, too")
        calls = sum(relay.is_waiting for relay in self.relays)
        return [*reasons, f"{calls} calls wait for it to accept them"] if calls else reasons

    def left_behind(self, taken: Container[int]) -> None:
        """The body lives elsewhere now: drop FIFOs, and what it has got while away, that it has not `taken` along."""
        for relay in [one for one in self.relays if one.number not in taken]:
            is_new = relay.descriptor.fd < 0 and not relay.is_waiting
            for end in (relay.source, relay.sink):
                if end is not None and (is_new or relay.descriptor.kind == "fifo"):
                    end.close()
            if is_new:
                self.release(relay)

    def close(self) -> None:
        """Drop everything."""
        self.detach({})
        for relay in self.relays:
            relay.close()
        self.relays.clear()

    def release(self, relay: HomeRelay) -> dict[int, list[int]]:
        """Drop our copy of a finished relay; returns the family's descriptors for it by PID, to be closed there."""
        relay.close()
        if relay.descriptor.fd < 0:
            self.relays.remove(relay)
        numbers, relay.numbers = relay.numbers, {}
        return numbers

    def find(self, number: int) -> HomeRelay | None:
        """The relay of this number; a number of another node's making gives None."""
        if 0 <= number < len(self.relays) and self.relays[number].number == number:
            return self.relays[number]
        return next((relay for relay in self.relays if relay.number == number), None)


def _is_never() -> bool:
    """Whether the peer here has closed its end: the guest need not know more than that it neither says nor hears."""
    return False
