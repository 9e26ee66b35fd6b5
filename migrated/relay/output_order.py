"""Keeps what a body does later from overtaking its output, on the way to home.  See docs/dev/order.md.

An *output* is a relay's source on the host, or the tunnel that carries the body's packets.  The shim reads outputs in
the order in which they became readable.  Before it changes to another output, and before a signal or a change of a
file, home must confirm that it has written the earlier output.

That order is the true one because only one output has unread data at a time; see output_switches.py.
"""

import asyncio
import contextlib
import itertools
import os
import select
from collections.abc import Callable, Coroutine
from typing import Any, Final, Protocol

from migrated.linux.poll import readable
from migrated.mfs.protocol.sync_points import Guarded
from migrated.relay.messages import Confirmation, ConfirmOutput, EndOfInput, OutputConfirmed
from migrated.wire.message_link import MessageLink
from migrated.wire.messages import Message
from omprotocol.rhythm import BEAT_S

_PACKET_ROUNDS_MAX: Final = 8
"""Each round trip releases a window of TCP data.  A thread that sends without pause must not hold up the others."""
_Callback = Callable[[], None]


class Output(Protocol):
    """A descriptor of the guest shim that yields what the body has written."""

    @property
    def is_in_flight(self) -> bool:
        """Whether home may not have written all that was read."""

    @property
    def has_backlog(self) -> bool:
        """Whether reading has stopped for want of room, so that old output may be waiting."""

    def send_next(self) -> None:
        """Read once, and send that."""

    def send_present(self) -> None:
        """Send all that is waiting now, even without room."""


class Tunnel(Output, Protocol):
    def note_asked(self) -> None:
        """Home is being asked about the packets so far, so `is_in_flight` starts anew."""


class OutputOrder:
    """The outputs of one body.  Calling it sends a message of an output; a Source that is given it is read by it."""

    def __init__(self, link: MessageLink, post: Callable[[Message], None]) -> None:
        self.tunnel: Tunnel | None = None
        self.before_read: Callable[[Output], None] = lambda output: None
        self._link, self._post = link, post
        self._epoll = select.epoll()
        self._watched: dict[int, Output] = {}
        self._terminals: set[int] = set()
        self._unwritten: set[Output] = set()
        """Those that were read since the last confirmation."""
        self._confirmed = Confirmation.RELEASED
        """What home has done with all other output."""
        self._tell_proxy: Callable[[Guarded], None] = lambda guarded: None
        self._numbers = itertools.count()
        self._asked: dict[int, asyncio.Future[None]] = {}
        self._turn, self._packets_turn = asyncio.Lock(), asyncio.Lock()
        self._tasks: set[asyncio.Task[None]] = set()
        self._on_stall: list[_Callback] = []
        self._is_stalled = False

    def __call__(self, message: Message) -> None:
        if isinstance(message, EndOfInput):  # it is not acknowledged
            self._confirmed = Confirmation.WRITTEN
        self._ready()  # an output that has just been emptied gives up its place
        self._post(message)

    def serve(self, stack: contextlib.ExitStack) -> None:
        """Until `stack` is closed, the body's changes of files wait for its output."""
        self._tell_proxy = stack.enter_context(self._link.guarding_output(self._epoll.fileno(), self._before_file))
        self._forget_written()

    def close(self) -> None:
        """Read no output any more."""
        for task in self._tasks:
            task.cancel()
        if self._watched:
            asyncio.get_running_loop().remove_reader(self._epoll)
        self._watched.clear()
        self._terminals.clear()
        self._epoll.close()

    def watch(self, fd: int, output: Output) -> None:
        """Read `output` whenever `fd` is readable."""
        if not self._epoll.closed and fd not in self._watched:
            self._epoll.register(fd, select.EPOLLIN)
            self._watched[fd] = output
            if os.isatty(fd):
                self._terminals.add(fd)
            self._listen()

    def unwatch(self, fd: int) -> None:
        """Undo `watch`.  Idempotent."""
        if self._watched.pop(fd, None) is not None:
            self._epoll.unregister(fd)
            self._terminals.discard(fd)
            self._listen()

    def note_read(self, output: Output) -> None:
        """Call this before each read, so that the FUSE proxy finds the data either there or here."""
        self.before_read(output)
        self._unwritten.add(output)
        self._tell_proxy(Guarded.CHANGES)

    def note_message(self) -> None:
        """Home has just been told of something that the body has done.  Its later changes of files must follow that."""
        self._confirmed = min(self._confirmed, Confirmation.WRITTEN)
        self._tell_proxy(Guarded.CHANGES)

    def confirmed(self, answer: OutputConfirmed) -> None:
        """Take home's answer."""
        if (asked := self._asked.get(answer.number)) is None or asked.done():
            return
        if not answer.is_stalled:
            asked.set_result(None)
            return
        self._is_stalled = True
        while self._on_stall:
            self._on_stall.pop()()

    def after(self, go_on: _Callback, on_stall: _Callback, wanted: Confirmation = Confirmation.WRITTEN) -> None:
        """Call `go_on` when home has written all that the body has written so far.

        If a reader at home keeps that waiting, `on_stall` is called first.
        """
        self._await_terminals()
        if not (self._tasks or self._ready() or self._must_wait(wanted)):
            self._forget_written()
            go_on()
            return
        if self._is_stalled:
            on_stall()
        else:
            self._on_stall.append(on_stall)
        self._begin(self._pass_all(go_on, on_stall, wanted))

    def has_unread(self, but: Output) -> bool:
        """Whether another output may have data that this has not read."""
        self._await_terminals()
        others = (one for one in self._ready() if one is not but)
        return bool(self._tasks) or any(others) or any(one.has_backlog for one in self._pending(but))

    async def send_last(self) -> None:
        """The body has ended: send its output in order, unless a reader at home stalls."""
        is_over = asyncio.Event()
        self.after(is_over.set, is_over.set, Confirmation.PACKETS)
        await is_over.wait()

    async def packets_passed(self) -> None:
        """Wait until home has given the real sockets all of the body's data that they accept."""
        if self.tunnel is not None and (self.tunnel.has_backlog or self.tunnel in self._ready()):
            self.tunnel.send_present()
        await self._confirm_packets()

    def _await_terminals(self) -> None:
        """A kernel thread passes their output on, for which poll(2) waits and epoll(7) does not."""
        if self._terminals:
            readable(list(self._terminals), 0)

    def _before_file(self, go_on: _Callback, on_stall: _Callback, is_name: bool) -> None:
        self.after(go_on, on_stall, Confirmation.RELEASED if is_name else Confirmation.COMMON)

    def _listen(self) -> None:
        loop = asyncio.get_running_loop()
        if self._watched and not self._tasks:
            loop.add_reader(self._epoll, self._on_readable)
        elif not self._epoll.closed:
            loop.remove_reader(self._epoll)

    def _begin(self, work: Coroutine[Any, Any, None]) -> None:
        self._tasks.add(task := asyncio.create_task(work, name="order of output"))
        task.add_done_callback(self._ended)
        self._listen()

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        self._listen()
        if not task.cancelled():
            task.result()  # an exception in a callback is logged

    def _ready(self) -> list[Output]:
        """epoll(7) lists descriptors in the order in which they became ready."""
        return [self._watched[fd] for fd, _ in self._epoll.poll(0)] if self._watched else []

    def _pending(self, but: Output | None = None) -> list[Output]:
        return [one for one in self._unwritten if one is not but and (one.is_in_flight or one.has_backlog)]

    def _must_wait(self, wanted: Confirmation, but: Output | None = None) -> bool:
        return wanted > self._confirmed or self._packets_turn.locked() or bool(self._pending(but))

    def _forget_written(self) -> None:
        self._unwritten = set(self._pending())
        if self._unwritten or self._confirmed < Confirmation.COMMON:
            self._tell_proxy(Guarded.CHANGES)
        else:
            self._tell_proxy(Guarded.NAMES if self._confirmed is Confirmation.COMMON else Guarded.NOTHING)

    def _on_readable(self) -> None:
        ready = self._ready()
        if len(ready) == 1 and not self._must_wait(Confirmation.WRITTEN, but=ready[0]):
            self._unwritten &= {ready[0]}
            ready[0].send_next()
        elif ready:
            self._begin(self._pass_ready())

    async def _pass_ready(self) -> None:
        async with self._turn:
            await self._send_ready()

    async def _pass_all(self, go_on: _Callback, on_stall: _Callback, wanted: Confirmation) -> None:
        async with self._turn:
            await self._send_ready()
            await self._confirm(wanted)
            self._forget_written()
        with contextlib.suppress(ValueError):  # it has been called
            self._on_stall.remove(on_stall)
        go_on()

    async def _send_ready(self) -> None:
        for output in self._ready():
            await self._confirm(Confirmation.WRITTEN, but=output)
            if output.has_backlog or output in self._ready():
                output.send_present()

    async def _confirm(self, wanted: Confirmation, but: Output | None = None) -> None:
        if not self._must_wait(wanted, but):
            return
        pending = self._pending(but)
        for output in pending:
            if output.has_backlog:
                output.send_present()
        if self.tunnel is not but:
            await self._confirm_packets()
        has_relayed = any(one is not self.tunnel for one in pending) or wanted > self._confirmed
        if has_relayed and wanted is not Confirmation.PACKETS:
            read, self._unwritten, self._confirmed = self._unwritten, set(), wanted
            await self._ask(wanted)
            self._is_stalled = False
            self._unwritten |= {one for one in read if one is self.tunnel or one.has_backlog}

    async def _confirm_packets(self) -> None:
        async with self._packets_turn:
            for _ in range(_PACKET_ROUNDS_MAX):
                if self.tunnel is None or not self.tunnel.is_in_flight:
                    return
                self.tunnel.note_asked()
                await self._ask(Confirmation.PACKETS)

    async def _ask(self, wanted: Confirmation) -> None:
        """Waits as long as the guest lives, which its lease limits."""
        number = next(self._numbers)
        self._asked[number] = asked = asyncio.get_running_loop().create_future()
        try:
            self._link.post(ConfirmOutput(number, wanted))
            while not (asked.done() or self._link.is_closed):
                await asyncio.wait({asked}, timeout=BEAT_S)
        finally:
            del self._asked[number]
