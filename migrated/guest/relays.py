"""The guest ends of what the body's home keeps: fresh pipes, sockets and a pseudo terminal, in place of home's.

The body gets one end of each by CRIU's inherit-fd; this shim keeps the other and carries bytes.  The body's end of a
pipe or socket is closed here once the body has it, so that an end or a missing reader is seen.  A FIFO it opens by its
path, which leads to a pipe of this machine's kernel: `adopt_fifos` takes the other end of that.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import socket
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path

from migrated.images.external_unix import outer_sockets
from migrated.linux.credentials import Credentials
from migrated.probe.fds import read_descriptors
from migrated.probe.unix_diag import UnixSocket
from migrated.ptrace.process_state import OpenFile
from migrated.relay.ends import Post, Sink
from migrated.relay.fifo_messages import FifoReady
from migrated.relay.guest_end import GuestRelay
from migrated.relay.input_messages import InputShown, InputWaits
from migrated.relay.packet_ends import PacketSink, PacketSource
from migrated.relay.read_on_demand import SharedInput
from migrated.relay.reopen import read_back
from migrated.relay.socket_ends import SocketSink, SocketSource
from migrated.relay.socket_messages import Answered, Claimed, Door, Incoming, Renamed
from migrated.relay.socket_pairs import JailSockets
from migrated.relay.spec import RelaySpec
from migrated.relay.termios import open_relay, write_size
from migrated.resources.pipes.fifo_guest import FifoSink, FifoSource, GuestFifos
from migrated.resources.tty.guest import RelayTerminal
from migrated.resources.unix.connect_guest import GuestDoors
from migrated.resources.unix.datagram_guest import GuestDatagrams
from migrated.resources.unix.listen_guest import GuestListeners
from migrated.wire.messages import AnyMessage, Broken, Data, EndOfInput, Taken, TerminalSet, TerminalState

HostPids = Callable[[], Mapping[int, int]]
"""Looks for the family: PID in the jail -> PID on this machine."""


class GuestRelays:
    """All relays of one guest."""

    def __init__(self) -> None:
        self._relays: dict[int, GuestRelay] = {}
        self._fifos: list[tuple[RelaySpec, Post]] = []
        self._awaited: list[RelaySpec] = []
        self._sockets: JailSockets | None = None
        self._doors: GuestDoors | None = None
        self._listeners: GuestListeners | None = None
        self.datagrams: GuestDatagrams | None = None
        self._terminal: tuple[RelaySpec, TerminalState | None, Post] | None = None
        self._relay_terminal: RelayTerminal | None = None
        self.shared_input = SharedInput()
        self.new_fifos = GuestFifos(self._relays)
        self.slave = -1
        self.master = -1

    def __iter__(self) -> Iterator[GuestRelay]:
        return iter(self._relays.values())

    @classmethod
    def build(
        cls,
        specs: list[RelaySpec],
        terminal: TerminalState | None,
        post: Post,
        *,
        terminal_in_jail: bool,
    ) -> GuestRelays:
        """Make the ends; with `terminal_in_jail` the terminal comes later, by `adopt_terminal`; sockets do by
        `open_sockets`, FIFOs by `adopt_fifos`.

        Raises OSError; ValueError for a kind that is not relayed.
        """
        made = cls()
        for spec in specs:
            if spec.kind == "tty":
                made._terminal = (spec, terminal, post)
                if not terminal_in_jail:
                    made.adopt_terminal(*open_relay())
            elif spec.kind == "pipe":
                made._add_pipe(spec, post)
            elif spec.kind == "fifo":
                made._fifos.append((spec, post))
            elif spec.kind in ("unix", "file"):
                made._awaited.append(spec)
            else:
                raise ValueError(f"no relay for a {spec.kind}")
        return made

    @property
    def inherited(self) -> dict[str, int]:
        """The body's end of each pipe and socket by CRIU's key."""
        return {relay.spec.key: relay.body_fd for relay in self._relays.values() if relay.spec.kind != "tty"}

    @property
    def terminals(self) -> list[str]:
        """CRIU's keys of the terminal."""
        return [relay.spec.key for relay in self._relays.values() if relay.spec.kind == "tty"]

    def keys(self, host_pids: HostPids) -> dict[int, str]:
        """What each relay is called in images made now (see RelaySpec), by relay number.  A FIFO that nobody of the
        family has any more is left out.
        """
        keys = {number: relay.identity for number, relay in self._relays.items() if relay.identity}
        fifos = {relay.inode: number for number, relay in self._relays.items() if relay.spec.kind == "fifo"}
        for pid, host_pid in host_pids().items() if fifos else ():
            for entry in read_descriptors(host_pid):
                if entry.kind == "fifo" and entry.inode in fifos:
                    keys.setdefault(fifos[entry.inode], f"{pid}/{entry.fd}")
        return keys

    def links(self, files: Iterable[OpenFile]) -> dict[int, str]:
        """What the body's /proc/PID/fd shows for each relay, by relay number; `files`: all that the family has open."""
        fifos = {file.inode: file.link for file in files if file.kind == "pipe"}
        links: dict[int, str] = {}
        for number, relay in self._relays.items():
            if relay.spec.kind == "tty":
                links[number] = os.readlink(f"/proc/self/fd/{self.slave}")
            elif relay.identity:
                links[number] = relay.identity
            elif relay.inode in fifos:
                links[number] = fifos[relay.inode]
        return links

    def known_sockets(self) -> dict[int, UnixSocket]:
        """All unix sockets of the jail, by inode.  Raises OSError."""
        return self._sockets.known() if self._sockets is not None else {}

    def listens(self, pid: int, sock: socket.socket, backlog: int) -> None:
        """Process `pid` of the body is about to listen at this unix socket.  Raises OSError."""
        if self._listeners is not None:
            self._listeners.begins(pid, sock, backlog)

    def reason_to_stay(self) -> str:
        """Why the (stopped) body cannot go on to another node; empty when it can.  Raises OSError."""
        return self.datagrams.reason_to_stay() if self.datagrams is not None else ""

    def has_unread_datagrams(self) -> bool:
        """Whether the body has still to read some that were sent to a name of it.  Raises OSError."""
        return self.datagrams is not None and self.datagrams.has_unread()

    def adopt_terminal(self, master: int, slave: int) -> None:
        """Use this pseudo terminal, in packet mode, for the terminal's relay.  Owns both descriptors."""
        if self._terminal is None:
            os.close(master)
            os.close(slave)
            return
        spec, terminal, post = self._terminal
        self.master, self.slave = master, slave
        info = os.fstat(slave)
        relay = GuestRelay(spec, slave, f"tty[{info.st_rdev:x}:{info.st_dev:x}]")
        self._relay_terminal = made = RelayTerminal(spec.relay, master, slave, post)
        relay.source, relay.sink = made.source, made.sink
        if terminal is not None:
            with contextlib.suppress(OSError):
                write_size(master, terminal.size)
            self.set_modes(terminal)
        self._relays[spec.relay] = relay

    def adopt_fifos(self, host_pids: HostPids) -> None:
        """Take the other end of each FIFO that the body has open, and what CRIU has put into it: home has that, too.

        Raises OSError, KeyError, ValueError when the body has no such descriptor.
        """
        pids = host_pids() if self._fifos else {}
        for spec, post in self._fifos:
            pid, number = map(int, spec.key.split("/"))
            path = f"/proc/{pids[pid]}/fd/{number}"
            ours = os.open(path, (os.O_WRONLY if spec.inward else os.O_RDONLY) | os.O_NONBLOCK | os.O_CLOEXEC)
            relay = GuestRelay(spec, -1, "", os.fstat(ours).st_ino)
            if spec.inward:
                read_back(ours)
                if spec.packets:
                    fcntl.fcntl(ours, fcntl.F_SETFL, os.O_NONBLOCK | os.O_DIRECT)
                relay.sink = (PacketSink if spec.packets else FifoSink)(spec.relay, ours, post)
            else:
                relay.source = FifoSource(spec.relay, ours, post)
            self._relays[spec.relay] = relay
        self._fifos.clear()

    async def open_sockets(self, jail_pid: int, images_dir: str, post: Post, *, is_at_home: bool) -> None:
        """Make the ends of the unix sockets in the jail's network; take home's files.  Raises OSError, ValueError."""
        self._sockets = JailSockets(jail_pid)
        self._doors = GuestDoors(jail_pid, self._sockets, self._relays, post, is_at_home=is_at_home)
        self._listeners = GuestListeners(jail_pid, self._sockets, self._relays, post, is_at_home=is_at_home)
        names = Path(images_dir).with_name("names")
        self.datagrams = GuestDatagrams(self._sockets, self._relays, names, post, self._doors)
        known = outer_sockets(images_dir) if self._awaited else {}
        for spec in self._awaited:
            if spec.kind == "file":
                self._relays[spec.relay] = GuestRelay.of_file(spec, is_at_home=is_at_home)
                continue
            before = known.get(spec.key)
            ours: socket.socket | None = None
            if spec.listens:
                body = await self._listeners.make(
                    spec, before.backlog if before is not None else 0, self.datagrams.hidden
                )
            elif spec.is_addressed:
                body = self.datagrams.make(spec)
            else:
                ours, body = self._sockets.pair(spec.socket_type, Credentials(*spec.peer))
                for end, path in zip((body, ours), spec.paths, strict=True):
                    if path:
                        self.datagrams.hidden.bind(end, path)
            link = f"socket:[{os.fstat(body.fileno()).st_ino}]"
            if before is not None:
                before.apply(body)
            self._relays[spec.relay] = relay = GuestRelay(spec, -1, link)
            if spec.is_addressed:
                self.datagrams.connect(relay, body)
            relay.body_fd = body.detach()
            if ours is not None:
                relay.connect(ours, self._sockets, post)
        self._awaited = []

    def tend(self) -> None:
        """Tell home of the sockets that the body has closed after it had said all through them, or listened there."""
        if self._listeners is not None:
            self._listeners.tend()
        if self.datagrams is not None:
            self.datagrams.tend()
        for relay in self._relays.values():
            source, sink = relay.source, relay.sink
            if (
                isinstance(source, SocketSource)
                and isinstance(sink, SocketSink)
                and source.ended
                and source.tell_gone()
            ):
                source.close()
                sink.close()

    def handed_over(self) -> None:
        """The body has its ends: close ours of the pipes and sockets, unless `return_lent` needs them."""
        for relay in self._relays.values():
            if relay.spec.kind != "tty" and not relay.spec.is_lent and relay.body_fd >= 0:
                os.close(relay.body_fd)
                relay.body_fd = -1
            if relay.spec.kind == "unix" and relay.source is not None:
                relay.source.resume()  # not before: a word of the body means that it runs
            if relay.sink is not None:
                relay.sink.count_given()
            if relay.spec.kind == "pipe" and relay.sink is not None:
                relay.sink.heed_readers()

    def handle(self, message: AnyMessage) -> None:
        """Take a relay message of home."""
        match message:
            case Data(relay=number, data=data):
                relay = self._relays.get(number)
                if relay is not None and relay.sink is not None:
                    self.shared_input.served(number)
                    relay.sink.data(data)
            case Taken(relay=number, count=count):
                relay = self._relays.get(number)
                if relay is not None and relay.source is not None:
                    relay.source.taken(count)
            case InputWaits(relay=number):
                relay = self._relays.get(number)
                if relay is not None and ((relay.sink is not None and relay.sink.fd >= 0) or relay.spec.listens):
                    self.shared_input.told(number, relay.awaited(relay.sink))
            case InputShown(relay=number, data=data) if number in self._relays:
                if data:
                    self.shared_input.served(number)
                self._relays[number].show(data)
            case EndOfInput() | Broken() if self._relay_terminal and message.relay == self._relay_terminal.sink.relay:
                self._relay_terminal.hang_up()
                self.master = -1
            case EndOfInput(relay=number):
                relay = self._relays.get(number)
                if relay is not None and relay.sink is not None:
                    relay.sink.end()
            case Broken(relay=number):
                relay = self._relays.get(number)
                if relay is not None and relay.source is not None:
                    relay.source.hang_up()
                elif self.datagrams is not None:
                    self.datagrams.unknown.add(number)
            case Answered(relay=number):
                relay = self._relays.get(number)
                if relay is not None and relay.source is not None:
                    relay.source.resume()
            case FifoReady(relay=number, is_there=is_there):
                self.new_fifos.ready(number, is_there=is_there)
            case Door() if self._doors is not None:
                self._doors.make(message)
            case Renamed(path=path) if self._doors is not None:
                self._doors.find(path)
            case Claimed(name=name, error=error) if self.datagrams is not None:
                self.datagrams.claimed(name, error)
            case Incoming() if self._listeners is not None:
                self._listeners.call(message)
            case _:
                return

    def set_modes(self, state: TerminalState) -> None:
        """Give the relay terminal the modes that go with `state` at home."""
        if self._relay_terminal is not None:
            self._relay_terminal.set_modes(state)

    def follow_terminal(self, home: TerminalSet) -> None:
        """Give the relay terminal the size or the modes that home's has got."""
        if home.modes is not None and self.master >= 0:
            self.set_modes(home.modes)
        if home.size is not None and self.master >= 0:
            write_size(self.master, home.size)

    def drain_output(self) -> None:
        """Post all that the (stopped or ended) body has written."""
        if self._doors is not None:
            self._doors.look()
        if self._listeners is not None:
            self._listeners.look()
        for relay in self._relays.values():
            if relay.source is not None:
                relay.source.drain()

    def tell_shown_read(self) -> None:
        """Post what the body has read of the copies that it is shown."""
        for relay in self:
            if relay.shown is not None:
                relay.shown.look()

    def take_unread(self, family: Iterable[int]) -> dict[int, bytes]:
        """Take back all input that the (stopped) body has not read, by relay; `family`: its processes."""
        family = list(family)
        self.new_fifos.stop(family)
        if self._doors is not None and self.datagrams is not None:
            self._doors.adopt_senders(self.datagrams.connected())
            self._doors.adopt_outer(family)
        unread = {number: relay.take_unread(family, self.slave) for number, relay in self._relays.items()}
        return {number: data for number, data in unread.items() if data}

    def give_back(self) -> None:
        """Put back what `take_unread` took: the body goes on here."""
        for relay in self._relays.values():
            if relay.sink is not None and relay.withheld:
                relay.sink.give(relay.withheld)
            relay.withheld = b""
        self.new_fifos.go_on()
        if self._doors is not None:
            self._doors.forget_outer()

    def close(self) -> None:
        """Drop every end."""
        if self._listeners is not None:
            self._listeners.close()
        if self.datagrams is not None:
            self.datagrams.close()
        if self._doors is not None:
            self._doors.close()
        for relay in self._relays.values():
            for end in (relay.source, relay.sink):
                if end is not None:
                    end.close()
            if relay.body_fd >= 0:
                os.close(relay.body_fd)
        self._relays.clear()
        self.slave = self.master = -1
        if self._sockets is not None:
            self._sockets.close()
            self._sockets = None

    def _add_pipe(self, spec: RelaySpec, post: Post) -> None:
        reader, writer = os.pipe2(os.O_CLOEXEC | (os.O_DIRECT if spec.packets else 0))
        if spec.inward:
            os.set_blocking(writer, False)
            relay = GuestRelay(spec, reader, f"pipe:[{os.fstat(reader).st_ino}]")
            relay.sink = (PacketSink if spec.packets else Sink)(spec.relay, writer, post)
        else:
            os.set_blocking(reader, False)
            relay = GuestRelay(spec, writer, f"pipe:[{os.fstat(writer).st_ino}]")
            relay.source = PacketSource(spec.relay, reader, post)
        self._relays[spec.relay] = relay
