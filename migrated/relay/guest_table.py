"""The host's table of relays: fresh pipes, sockets and a pseudo terminal that stand for those at home.

The resource kinds create the relays.  The body inherits one end of each through CRIU, and the guest shim keeps the
other.  The shim closes its copy of the body's end once the body has it, so that end of file and a missing reader are
noticed.
"""

import asyncio
import contextlib
import os
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Protocol

from migrated.linux.seccomp_notify import InterceptedCall
from migrated.probe.fds import socket_links
from migrated.relay.ends import Post
from migrated.relay.guest_end import GuestRelay
from migrated.relay.messages import Broken, Data, EndOfInput, InputAvailable, InputPeeked, Taken
from migrated.relay.output_order import OutputOrder
from migrated.relay.read_on_demand import SharedInput
from migrated.wire.message_link import MessageLink
from migrated.wire.messages import Message
from omprotocol.timeouts import scaled

_READ_TIMEOUT_S = scaled(0.5)
_POLL_S = 0.001


class Acceptor(Protocol):
    """Holds connections of the body that are not in the table yet."""

    def collect_connections(self) -> None:
        """Add a relay for each of them."""


class GuestRelays:
    """All relays of one guest.  `master` and `slave` are the ends of its terminal, or -1."""

    handles = (Data, Taken, InputAvailable, InputPeeked, EndOfInput, Broken)

    def __init__(self, link: MessageLink) -> None:
        self._link = link
        self.outputs = OutputOrder(link, self._post_output)
        self.by_number: dict[int, GuestRelay] = {}
        self.acceptors: list[Acceptor] = []
        self.shared_input = SharedInput()
        self.on_input_queued: Callable[[], None] = lambda: None
        """Called when input does not fit into the body's end."""
        self.holds_unhooked: Callable[[int, InterceptedCall, Callable[[], None]], bool] = lambda *_: False
        """See `UnhookedUses.holds`."""
        self.slave = -1
        self.master = -1

    def __iter__(self) -> Iterator[GuestRelay]:
        return iter(self.by_number.values())

    @property
    def inherited(self) -> dict[str, int]:
        """The descriptors that the body inherits through CRIU: its end of each pipe and socket, by CRIU's key."""
        return {relay.spec.key: relay.body_fd for relay in self.by_number.values() if not relay.spec.is_terminal}

    def keys(self) -> dict[int, str]:
        """The name of each relay in a dump made now (see RelaySpec), by relay number."""
        return {number: relay.identity for number, relay in self.by_number.items() if relay.identity}

    def links(self) -> dict[int, str]:
        """The target of each relay's link in the body's /proc/PID/fd, by number."""
        terminals = (number for number, relay in self.by_number.items() if relay.spec.is_terminal)
        return self.keys() | {number: os.readlink(f"/proc/self/fd/{self.slave}") for number in terminals}

    def open_inputs(self) -> set[str]:
        """Those links for the pipes and sockets from which the body can still get input."""
        return {one.identity for one in self if one.sink and one.sink.fd >= 0 and not one.spec.is_terminal}

    def ordered_links(self) -> set[str]:
        """Those links that a process must not have unless its calls on them are hooked or intercepted."""
        outputs = {link for number, link in self.links().items() if self.by_number[number].source is not None}
        return self.open_inputs() | (outputs if len(outputs) > 1 else set())

    def handed_over(self) -> None:
        """Finish the setup once the body has its descriptors, and start to read its sockets.

        Closes the shim's copies of those descriptors, unless `return_shared_input` or `held_sockets` needs them.
        """
        for relay in self.by_number.values():
            if not (relay.spec.is_terminal or relay.spec.is_lent or relay.spec.is_shared) and relay.body_fd >= 0:
                os.close(relay.body_fd)
                relay.body_fd = -1
            if relay.spec.is_socket and relay.source is not None:
                relay.source.resume()  # no earlier: home takes any output to mean that the body runs
            if relay.sink is not None:
                relay.sink.charge_requeued()
            if relay.spec.kind == "pipe" and relay.sink is not None:
                relay.sink.watch_readers()

    @property
    def held_sockets(self) -> list[GuestRelay]:
        """The shared connections whose body's end the shim keeps open, since a close would hide an earlier shutdown."""
        return [relay for relay in self if relay.spec.is_shared and relay.body_fd >= 0]

    def release_closed_sockets(self, pids: Callable[[], Iterable[int]]) -> None:
        """Close those of `held_sockets` that the tree has closed, after reading their output and any shutdown."""
        held = self.held_sockets
        links = {link for pid in pids() for link in socket_links(pid)} if held else set()
        for relay in held:
            if relay.identity not in links and relay.source is not None:
                relay.source.drain()
                os.close(relay.body_fd)
                relay.body_fd = -1

    def handle(self, message: Message) -> None:
        """Handle a relay message from home.  A message about an unknown relay is ignored."""
        match message:
            case Data(relay=number, data=data):
                relay = self.by_number.get(number)
                if relay is not None and relay.sink is not None:
                    self.shared_input.served(number)
                    relay.sink.data(data)
                    if not relay.sink.is_written:
                        self.on_input_queued()
            case Taken(relay=number, count=count):
                relay = self.by_number.get(number)
                if relay is not None and relay.source is not None:
                    relay.source.taken(count)
            case InputAvailable(relay=number):
                relay = self.by_number.get(number)
                if relay is not None and ((relay.sink is not None and relay.sink.fd >= 0) or relay.spec.listens):
                    self.shared_input.told(number, relay.awaited(relay.sink))
            case InputPeeked(relay=number, data=data) if number in self.by_number:
                if data:
                    self.shared_input.served(number)
                self.by_number[number].set_peeked(data)
            case EndOfInput(relay=number):
                relay = self.by_number.get(number)
                if relay is not None and relay.sink is not None and not relay.spec.is_terminal:
                    relay.sink.end()
            case Broken(relay=number):
                relay = self.by_number.get(number)
                if relay is not None and relay.source is not None and not relay.spec.is_terminal:
                    relay.source.hang_up()

    def drain_all(self) -> None:
        """Post all that the stopped or ended body has written, also to connections that have no relay yet."""
        self.collect_connections()
        self.drain_output()

    def collect_connections(self) -> None:
        """Give a relay to every connection that the body has made or accepted."""
        for acceptor in self.acceptors:
            acceptor.collect_connections()

    def drain_output(self) -> None:
        """Post all that the body has written to the present relays."""
        for relay in self:
            if relay.source is not None:
                relay.source.drain()

    def _post_output(self, message: Message) -> None:
        if isinstance(message, Data):
            self.report_peeked_reads()
        self._link.post(message)

    def report_peeked_reads(self) -> None:
        """Tell home how much the body has read of the input that was copied ahead (see `peek_ahead`)."""
        for relay in self:
            if relay.peeked is not None:
                relay.peeked.report_read()

    async def wait_for_reads(self) -> None:
        """Give the running body a moment to read the tasks of its pool, which could not be put back at home."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_READ_TIMEOUT_S):
                while any(map(_has_input_to_read, self)):
                    await asyncio.sleep(_POLL_S)

    def take_unread(self, pids: Collection[int]) -> dict[int, bytes]:
        """Take back all input that the stopped processes `pids` have not read, by relay."""
        unread = {number: relay.take_unread(pids, self.slave) for number, relay in self.by_number.items()}
        return {number: data for number, data in unread.items() if data}

    def give_back(self) -> None:
        """Undo `take_unread`: the body stays on this host."""
        for relay in self:
            if relay.sink is not None and relay.withheld:
                relay.sink.give(relay.withheld)
            relay.withheld = b""

    def return_shared_input(self, post: Post, *, has_orphans: bool) -> None:
        """After the root process has ended, withdraw the input that was copied ahead (see `peek_ahead`).

        Also give home back the unread input of a terminal, and of shared pipes unless descendants live on.
        """
        for relay in self:
            relay.set_peeked(b"")
            if relay.spec.is_terminal or not has_orphans:
                relay.return_shared_input(post)

    def close(self) -> None:
        """Close every end."""
        for relay in self:
            for end in (relay.source, relay.sink):
                if end is not None:
                    end.close()
            if relay.body_fd >= 0:
                os.close(relay.body_fd)
        self.by_number.clear()
        self.slave = self.master = -1


def _has_input_to_read(relay: GuestRelay) -> bool:
    if relay.is_filled is None:
        return False
    return (relay.sink is not None and not relay.sink.is_written) or relay.is_filled()
