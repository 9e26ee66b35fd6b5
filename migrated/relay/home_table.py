"""Home's table of relays: the descriptors that a process left behind, and the bytes on their way through them.

Each relay holds a copy of the original's open file description (pidfd_getfd).  The resource kinds give it its source
and its sink, on non-blocking descriptions of their own where possible, since the original's flags are shared with its
shell.  The table survives a change of host: `detach` keeps what the last guest had not read, and what has not been read
at home yet.
"""

import asyncio
import contextlib
import math
import os
from collections.abc import Callable, Container, Iterator

from migrated.core.recovery.treatment import Treatment
from migrated.linux.syscalls import copy_descriptor
from migrated.mfs.protocol.invalidation_order import InvalidationOrder
from migrated.probe.blocked_reads import ONCE_READABLE_BYTES
from migrated.probe.fd_kinds import DescriptorKind
from migrated.probe.pipe_peers import OtherEnds, flags_elsewhere, is_only_awaited
from migrated.probe.tree import Survey
from migrated.relay import treatments
from migrated.relay.ends import WIDE_PIPE_BYTES, Post, Sink
from migrated.relay.home_end import HomeRelay
from migrated.relay.input_order import InputOrder
from migrated.relay.messages import (
    Broken,
    Confirmation,
    ConfirmInput,
    ConfirmOutput,
    Data,
    EndOfInput,
    InputConfirmed,
    InputWanted,
    OutputConfirmed,
    PeekedInputRead,
    Taken,
    TerminalInputFlushed,
    TerminalInputUnread,
)
from migrated.relay.packet_ends import PacketSink
from migrated.relay.read_on_demand import OnDemand
from migrated.relay.socket_ends import SocketSource
from migrated.wire.message_link import MessageLink
from migrated.wire.messages import Message
from migrated.wire.relay_spec import RelaySpec
from omprotocol.reason import Reason
from omprotocol.timeouts import scaled

_WIDEN_AFTER_S = 0.5
_RECALL_AFTER_S = scaled(3.0)


class HomeRelays:
    """All relays of one process tree."""

    handles = (Data, Taken, InputWanted, PeekedInputRead, TerminalInputUnread, TerminalInputFlushed, EndOfInput, Broken)

    def __init__(self) -> None:
        self.relays: list[HomeRelay] = []
        self.other_ends: dict[str, OtherEnds] = {}
        """By key: the processes outside the tree that hold the same pipe or socket."""
        self.inputs = InputOrder()
        self.post: Post = _discard
        self.call_home: Callable[[], None] | None = None
        """Requests a recall of the process; None if a recall would not help."""
        self._has_recall_failed = False
        self._confirming: asyncio.Task[None] | None = None
        self._last_sink: Sink | None = None
        self.is_paused = False

    async def find_other_ends(self, found: Survey) -> None:
        """Fill `other_ends`.  This reads the descriptors of every process, so do it before the tree is frozen."""
        self.other_ends = await asyncio.to_thread(flags_elsewhere, found)

    def take(self, found: Survey) -> None:
        """Create a relay for each descriptor that the survey lists as relayed, with a copy taken from the frozen tree.

        Raises OSError if a process is gone.
        """
        for number, (pid, descriptor) in enumerate(found.relayed):
            numbers = {
                one.facts.pid: [entry.fd for entry in one.descriptors if entry.key == descriptor.key]
                for one in found.all_processes
            }
            holders = {holder: fds for holder, fds in numbers.items() if fds}
            self.relays.append(HomeRelay(number, descriptor, copy_descriptor(pid, descriptor.fd), holders))

    def of(self, *kinds: DescriptorKind) -> list[HomeRelay]:
        """The relays of these kinds of descriptor that are still open."""
        return [relay for relay in self.relays if relay.descriptor.kind in kinds and relay.fd >= 0]

    @property
    def terminal(self) -> HomeRelay | None:
        """The relay of the terminal, if there is one."""
        return next((relay for relay in self.relays if relay.is_terminal), None)

    def specs(self, keys: dict[int, str] | None = None, unread: dict[int, bytes] | None = None) -> list[RelaySpec]:
        """Describe the relays that the next guest shim must build, without sockets that the body has closed.

        In a move from one host to another, `keys` and `unread` come from the previous host: by relay number, the name
        in its CRIU images and the input that the body has not read.
        """
        return [
            relay.spec((keys or {}).get(relay.number, relay.key), (unread or {}).get(relay.number, b""))
            for relay in self.relays
            if (keys is None or relay.number in keys or not relay.is_socket) and (relay.fd >= 0 or not relay.is_socket)
        ]

    def attach(self, post: Post, call_home: Callable[[], None] | None) -> None:
        """Set the callbacks that send a message to the guest shim (`post`) and request a recall (`call_home`).

        The resource kinds attach their sources and sinks afterwards.
        """
        self.post, self.call_home, self._has_recall_failed = post, call_home, False

    def handle(self, message: Message) -> None:
        """Handle a relay message from the host.  A message about an unknown relay is ignored."""
        match message:
            case Data(relay=number, data=data):
                relay = self.find(number)
                if relay is not None and relay.sink is not None:
                    self._write(relay.sink, data)
                elif relay is not None and relay.is_lent and relay.fd >= 0:
                    relay.take_back(data)
            case Taken(relay=number, count=count):
                relay = self.find(number)
                if relay is not None and relay.source is not None:
                    relay.source.taken(count)
            case InputWanted() | PeekedInputRead() | TerminalInputUnread() | TerminalInputFlushed():
                relay = self.find(message.relay)
                if relay is not None and isinstance(relay.source, OnDemand):
                    may_leave_input = isinstance(message, InputWanted) and (
                        message.is_polling or message.has_handlers or relay.is_listener
                    )
                    if may_leave_input and relay.must_not_read_ahead and self.request_recall():
                        relay.source.put_off()
                    else:
                        relay.source.handle_reply(message)
            case EndOfInput(relay=number):
                relay = self.find(number)
                if relay is not None and relay.sink is not None and not relay.is_terminal:
                    relay.sink.end()
            case Broken(relay=number):
                relay = self.find(number)
                if relay is not None and relay.source is not None and not relay.is_terminal:
                    relay.source.hang_up()

    def _write(self, sink: Sink, data: bytes) -> None:
        """Output for two relays can arrive without a confirmation in between, as when held output is passed on."""
        last, self._last_sink = self._last_sink, sink
        if last is not None and last is not sink and not last.is_written:
            last.widen(WIDE_PIPE_BYTES)
        sink.data(data)

    def treatment_from_body(self, message: Message) -> Treatment | Reason | None:
        """See `treatments.from_body`."""
        return treatments.from_body(message, self.find)

    def treatment_to_body(self, message: Message) -> Treatment | Reason | None:
        """See `treatments.to_body`."""
        return treatments.to_body(message, self.find)

    @property
    def is_written(self) -> bool:
        """Whether all of the body's output that has arrived is written at home."""
        return all(relay.sink is None or relay.sink.is_written for relay in self.relays)

    async def written(self, timeout_s: float | None) -> bool:
        """Wait until all of the body's output is written at home.  Returns False if that takes over `timeout_s`."""
        try:
            async with asyncio.timeout(timeout_s):
                for relay in self.relays:
                    if relay.sink is not None:
                        await relay.sink.written()
        except TimeoutError:
            return False
        return True

    def confirm(self, link: MessageLink, request: ConfirmOutput) -> None:
        """Answer now, or when the readers have made room.  A host waits for one such answer at a time.

        The answer overtakes invalidations, which may need a directory that the job has locked.
        """
        if request.wanted is Confirmation.PACKETS or self.is_written:
            link.post(OutputConfirmed(request.number), overtakes=True)
        else:
            self._stop_confirming()
            self._confirming = asyncio.create_task(self._confirm_later(link, request.number), name="confirmation")

    def confirm_input(self, link: MessageLink, request: ConfirmInput) -> None:
        """Answer after all waiting input.  A look at a shared input that has data counts as a wait in poll(2)."""
        assert isinstance(link.order, InvalidationOrder)
        for relay in filter(None, map(self.find, request.empty)):
            if relay.source is not None and relay.source in self.inputs and relay.source.has_unsent:
                self.handle(InputWanted(relay.number, ONCE_READABLE_BYTES, is_polling=True))
        left = self.inputs.confirm(request.number, link.order.input)
        link.post(InputConfirmed(request.number, left + [relay.number for relay in self.relays if relay.front]))

    async def _confirm_later(self, link: MessageLink, number: int) -> None:
        """A reader may itself be waiting for the action that is held back.  Only at home is that no deadlock."""
        is_written = await self.written(_WIDEN_AFTER_S) or self.widen(WIDE_PIPE_BYTES)
        while not (is_written or await self.written(_RECALL_AFTER_S)):
            link.post(OutputConfirmed(number, is_stalled=True), overtakes=True)
            self.widen_or_recall()
        link.post(OutputConfirmed(number), overtakes=True)

    def _stop_confirming(self) -> None:
        if self._confirming is not None:
            self._confirming.cancel()

    def shows_delay(self, number: int) -> bool:
        """Whether a process could notice that output of this relay is late.  If not, that lasts until it gets some.

        May read the descriptors of every process.
        """
        if (relay := self.find(number)) is None:
            return False
        if relay.packets or not isinstance(relay.sink, PacketSink) or not relay.sink.is_written:
            return True
        return not is_only_awaited({os.getpid(), *relay.numbers}, relay.descriptor.target)

    @contextlib.contextmanager
    def at_once(self, numbers: Container[int]) -> Iterator[None]:
        """The output for these pipes is written when this context ends, and no reader finds only a part of it."""
        with contextlib.ExitStack() as stack:
            for relay in self.relays:
                if relay.number in numbers and isinstance(relay.sink, PacketSink):
                    stack.enter_context(relay.sink.at_once())
            yield

    def widen(self, most_bytes: float = math.inf) -> bool:
        """Write all queued output now, enlarging the pipes as needed.  Returns False if some of it does not fit."""
        fitted = [relay.sink.widen(most_bytes) for relay in self.relays if relay.sink is not None]
        return all(fitted)

    def send_announced(self) -> None:
        """Call this before a signal or a semaphore passes a turn to the body: send the input that came before it."""
        for relay in list(self.relays):
            if relay.source is not None and not relay.is_listener:
                relay.source.send_announced()

    def pause_input(self) -> None:
        """Read nothing more at home until `resume_input`."""
        self.is_paused = True
        for relay in self.relays:
            if relay.source is not None:
                relay.source.pause()

    def resume_input(self) -> None:
        """Resume reading input at home, sending requeued input first.

        A terminal stays paused: the terminal resource kind decides when it may be read.
        """
        self.is_paused = False
        for relay in [one for one in self.relays if one.descriptor.fd < 0]:
            if not (relay.source or relay.sink or relay.is_waiting):
                self.release(relay)
        for relay in self.relays:
            if relay.sink is not None:
                relay.sink.charge_requeued()
                if relay.descriptor.kind == "pipe":
                    relay.sink.watch_readers()
            if relay.source is None:
                continue
            relay.drop_copied()
            if relay.front:
                front, relay.front = relay.front, b""
                relay.source.put_in_front(front)
            if not relay.is_terminal:
                relay.source.resume()

    @property
    def has_waiting_descriptors(self) -> bool:
        """Whether a socket holds passed descriptors, which the process can only receive at home."""
        return any(isinstance(relay.source, SocketSource) and relay.source.needs_home for relay in self.relays)

    def disable_recall(self) -> None:
        """A recall for input or output has failed: `request_recall` requests no more."""
        self._has_recall_failed = True

    def request_recall(self) -> bool:
        """Have the process brought home.  False if it cannot come any nearer."""
        if self.call_home is None or self._has_recall_failed:
            return False
        self.call_home()
        return True

    def widen_or_recall(self) -> None:
        """Output is stalled.  Have the process brought home, or enlarge the pipes if it cannot come any nearer."""
        if not self.request_recall():
            self.widen()

    def detach(self, unread: dict[int, bytes]) -> None:
        """Close all sources and sinks.  `unread` input from the host is requeued, unless the next host has it."""
        self._stop_confirming()
        for relay in self.relays:
            if relay.sink is not None:
                relay.rest = relay.sink.unwritten()
            for end in (relay.source, relay.sink):
                if end is not None:
                    end.close()
            relay.source = relay.sink = None
            front = unread.get(relay.number, b"")
            relay.front = b"" if relay.fits_in_spec(front) else front
        self.inputs.close()

    def left_behind(self, taken: Container[int]) -> None:
        """After a move to another host, release the relays that were created while away and are not in `taken`."""
        for relay in [one for one in self.relays if one.number not in taken]:
            if relay.descriptor.fd < 0 and not relay.is_waiting:
                for end in (relay.source, relay.sink):
                    if end is not None:
                        end.close()
                self.release(relay)

    def close(self) -> None:
        """Close and remove all relays."""
        self.detach({})
        for relay in self.relays:
            relay.close()
        self.relays.clear()

    def release(self, relay: HomeRelay) -> dict[int, list[int]]:
        """Close the shim's copy of a finished relay.  Returns its descriptors by PID, to be closed in the deputies."""
        relay.close()
        if relay.descriptor.fd < 0:
            self.relays.remove(relay)
        numbers, relay.numbers = relay.numbers, {}
        return numbers

    def find(self, number: int) -> HomeRelay | None:
        """The relay with this number, or None.  The number comes from the host and may be invalid."""
        if 0 <= number < len(self.relays) and self.relays[number].number == number:
            return self.relays[number]
        return next((relay for relay in self.relays if relay.number == number), None)


def _discard(_: Message) -> None:
    """Drop a message.  Serves as `post` until a guest shim is attached."""
