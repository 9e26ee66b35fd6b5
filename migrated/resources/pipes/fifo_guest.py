"""The host's side of FIFOs whose other end has not been opened yet.

The body is blocked in open(2), or has a FIFO open for reading that has no writer at home.  The guest shim asks home to
watch the FIFO.  When a process there opens the other end, the shim opens the other end of the body's FIFO and relays
between them.  An input relay persists across successive writers.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import random
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from migrated.jail.interface import TreeJail
from migrated.linux.seccomp_notify import InterceptedCall, answer
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.idle_watch import IdleWatch
from migrated.probe.thread_activity import Activity
from migrated.relay.ends import Post, Sink, hung_up
from migrated.relay.guest_end import GuestRelay
from migrated.relay.packet_ends import PacketSource
from migrated.relay.pending_syscalls import PendingSyscalls
from migrated.relay.reopen import size_of
from migrated.resources.pipes.fifo_open_waiters import (
    FifoOpening,
    HeldFifo,
    fifo_openings,
    held_fifos,
    is_opening,
    opening_in,
    opening_of,
)
from migrated.resources.pipes.messages import FifoFound, FifoOpened, FifoWaitEnded, FifoWanted
from migrated.wire.relay_spec import FIRST_NEW, LAST_NEW, RelaySpec
from omprotocol.rhythm import BEAT_S, next_beat_s
from omprotocol.timeouts import scaled

_INTERCEPTED_POLL_S = 1.0
_FULL_SCAN_BEATS = 10
"""Every so many polls, processes that have not run are inspected too, in case an earlier inspection failed."""
_DESCRIPTORS_MAX = 256
"""The number of descriptors inspected per process, several times a second."""
_ANSWER_S = scaled(3.0)
"""If home does not answer within this time, the FIFO is taken to have no reader."""
_Wait = tuple[int, str]
"""A thread ID and the text of its open(2) call; or the inode of an open FIFO and ""."""


@dataclass
class _Waiting:
    relay: int
    opening: FifoOpening

    @property
    def is_read(self) -> bool:
        return self.opening.flags & os.O_ACCMODE != os.O_WRONLY

    @property
    def link(self) -> str:
        return f"/proc/self/fd/{self.opening.fd}"


class FifoSink(Sink):
    """Writes home's data into a FIFO that the body reads.

    Closes as soon as the body closes its end, so that the next open(2) of the FIFO waits for a writer.
    """

    def __init__(self, relay: int, fd: int, post: Post) -> None:
        super().__init__(relay, fd, post)
        self.watch_readers()

    def mark_broken(self) -> None:
        """The body has closed its end."""
        super().mark_broken()
        self.close()


class FifoSource(PacketSource):
    """Reads what the body writes into a FIFO.

    Closes when the body has closed its end, so that the next open(2) of the FIFO finds no reader.
    """

    def _at_end(self) -> None:
        super()._at_end()
        self.close()


class GuestFifos(PendingSyscalls):
    """The FIFOs of one guest.  `relays`: all of its relays, by number."""

    def __init__(self, relays: dict[int, GuestRelay]) -> None:
        super().__init__()
        self._relays = relays
        self._asked: dict[int, asyncio.Future[bool]] = {}
        self._waiting: dict[_Wait, _Waiting] = {}
        self._ready: set[int] = set()
        self._is_ready = asyncio.Event()
        self._found: list[int] | None = None
        """The relays that were created for the move in progress; None outside a move."""
        self._post: Post | None = None

    async def run(self, jail: TreeJail, post: Post, idle: IdleWatch, *, are_opens_intercepted: bool = False) -> None:
        """Poll for processes that wait at a FIFO and report them to home, until cancelled.

        `are_opens_intercepted`: the tree gets no FIFO open unnoticed, so only full scans look at its descriptors.
        """
        self._post = post
        activity, loop = Activity(), asyncio.get_running_loop()
        every_s = _INTERCEPTED_POLL_S if are_opens_intercepted else BEAT_S
        await asyncio.sleep(every_s if are_opens_intercepted else 0)  # most placed jobs have ended by then
        try:
            for beat in itertools.count(int(are_opens_intercepted)):
                pids, is_full_scan = jail.pids(), beat % _FULL_SCAN_BEATS == 0
                is_urgent = self._is_ready.is_set() or any(call for _, call in self._waiting)
                self._is_ready.clear()
                if self._found is None and (activity.may_have_blocked(pids) or is_urgent or is_full_scan):
                    holders = pids if is_full_scan or not are_opens_intercepted else []
                    await self._scan(pids, holders, post, asks_again=is_full_scan)
                if idle.is_idle and not self._waiting:
                    await idle.next_poll(every_s)
                    continue
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout_at(next_beat_s(loop.time(), every_s)):
                        await self._is_ready.wait()
        finally:
            for waiting in self._waiting.values():
                os.close(waiting.opening.fd)
            self._waiting.clear()

    def take(self, listener: int, call: InterceptedCall, tree_pids: list[int]) -> None:
        """Hold a non-blocking open(2) for writing until the shim has become the FIFO's reader, if home has one."""
        self._begin(listener, lambda own: self._answer(own, call, tree_pids), "open")

    async def _answer(self, listener: int, call: InterceptedCall, tree_pids: list[int]) -> None:
        try:
            if self._post is not None:
                opening = await asyncio.to_thread(_unread_fifo, call, tree_pids)
                if opening is not None:
                    await self._ask_for_reader(_Waiting(random.randrange(FIRST_NEW, LAST_NEW), opening), self._post)
        finally:
            answer(listener, call, None)

    async def _ask_for_reader(self, waiting: _Waiting, post: Post) -> None:
        number, opening = waiting.relay, waiting.opening
        self._asked[number] = asked = asyncio.get_running_loop().create_future()
        try:
            post(FifoWanted(number, opening.path, opening.inode, opening.flags))
            await asyncio.wait({asked}, timeout=_ANSWER_S)
            if not (asked.done() and asked.result() and self._join(waiting, post)):
                post(FifoWaitEnded(number))
        finally:
            del self._asked[number]
            os.close(opening.fd)

    def ready(self, relay: int, *, is_there: bool) -> None:
        """Home reports whether the other end of the FIFO is open."""
        if relay in self._asked and not self._asked[relay].done():
            self._asked[relay].set_result(is_there)
        elif is_there and any(waiting.relay == relay for waiting in self._waiting.values()):
            self._ready.add(relay)
            self._is_ready.set()

    def stop(self, tree_pids: Iterable[int]) -> None:
        """The body is frozen for a move: stop changing relays until `resume`.

        Every FIFO whose other end is or may be at home gets a relay without local ends, and home is told of changed
        capacities.  Raises OSError.
        """
        self._found, held = [], held_fifos(tree_pids)
        self._drop_finished(held, set())
        if self._post is None:
            return
        for relay in self._relays.values():
            relay.report_size(self._post)
        for inode, fifo in held.items():
            is_homes = fifo.is_below_root and self._relay_of(inode) is None
            if not is_homes or (fifo.is_read and (fifo.is_written or _is_at_end(fifo))):
                continue
            if (inode, "") in self._waiting:
                self._forget((inode, ""), self._post)
            number = random.randrange(FIRST_NEW, LAST_NEW)
            self._add(number, inode, is_read=fifo.is_read)
            self._found.append(number)
            self._post(FifoFound(FifoWanted(number, os.readlink(fifo.link), inode, fifo.wanted_flags)))

    def resume(self) -> None:
        """Undo `stop`: the body stays on this host.  Idempotent."""
        for number in self._found or ():
            del self._relays[number]
        self._found = None

    async def _scan(self, pids: list[int], holders: list[int], post: Post, *, asks_again: bool) -> None:
        carried = {one.inode for one in self._relays.values() if _is_relayed(one)}
        relayed = {one.inode for one in self._relays.values()}
        held, found = held_fifos(holders, _DESCRIPTORS_MAX), {}
        if held or any(map(is_opening, pids)):  # rarely, and a thread costs more than this look
            found = await asyncio.to_thread(self._waits, pids, held, carried, relayed, set(self._waiting))
        for wait in set(self._waiting) - set(found):
            self._forget(wait, post)
        for wait, opening in found.items():
            if opening is not None:
                ended = self._relay_of(opening.inode)
                self._waiting[wait] = waiting = _Waiting(random.randrange(FIRST_NEW, LAST_NEW), opening)
                if ended is not None and ended.sink is not None and not ended.sink.broken and waiting.is_read:
                    waiting.relay = ended.spec.relay
        if self._found is None:
            self._drop_finished(held, {one.relay for one in self._waiting.values()})
        for wait, waiting in list(self._waiting.items()):
            if waiting.relay in self._ready:
                await self._take(wait, waiting, post)
            elif wait in self._waiting and (asks_again or found.get(wait) or wait[1]):
                post(FifoWanted(waiting.relay, waiting.opening.path, waiting.opening.inode, waiting.opening.flags))

    def _waits(
        self, pids: list[int], held: dict[int, HeldFifo], carried: set[int], relayed: set[int], known: set[_Wait]
    ) -> dict[_Wait, FifoOpening | None]:
        """Return the current waits, with None for waits in `known`.  Blocks."""
        found = fifo_openings(pids, known)
        for inode, fifo in held.items():
            is_homes = inode in relayed or fifo.is_below_root
            if is_homes and fifo.is_read and inode not in carried and not fifo.flags & os.O_DIRECT:
                with contextlib.suppress(OSError):  # closed just now
                    found[inode, ""] = None if (inode, "") in known else opening_of(fifo, inode)
        return found

    def _relay_of(self, inode: int) -> GuestRelay | None:
        return next((one for one in self._relays.values() if one.spec.kind == "fifo" and one.inode == inode), None)

    def _drop_finished(self, held: dict[int, HeldFifo], awaited: set[int]) -> None:
        """Drop finished relays, which would pile up.  `awaited`: relays that still wait for their next writer."""
        for number, relay in list(self._relays.items()):
            if relay.spec.kind != "fifo":
                continue
            is_read = relay.inode in held and held[relay.inode].is_read
            if relay.sink is not None and relay.sink.fd < 0 and not is_read and number not in awaited:
                relay.sink.mark_broken()
            end = relay.sink or relay.source
            if end is not None and (end.broken if isinstance(end, Sink) else end.ended):
                end.close()
                del self._relays[number]

    def _forget(self, wait: _Wait, post: Post) -> None:
        post(FifoWaitEnded(self._end_wait(wait)))

    def _end_wait(self, wait: _Wait) -> int:
        waiting = self._waiting.pop(wait)
        self._ready.discard(waiting.relay)
        os.close(waiting.opening.fd)
        return waiting.relay

    def _add(self, number: int, inode: int, *, is_read: bool) -> GuestRelay:
        spec = RelaySpec(number, "", "fifo", inward=is_read, outward=not is_read)
        return self._relays.setdefault(number, GuestRelay(spec, -1, "", inode))

    async def _take(self, wait: _Wait, waiting: _Waiting, post: Post) -> None:
        with contextlib.suppress(OSError):  # deleted at home, which does not affect a process that has it open
            await asyncio.to_thread(os.stat, waiting.link)  # so that the open below does not block the loop on home
        if self._found is None and wait in self._waiting:
            if not self._join(waiting, post):
                post(FifoWaitEnded(waiting.relay))
            self._end_wait(wait)

    def _join(self, waiting: _Waiting, post: Post) -> bool:
        """Open the other end and start the relay.  False if it is already relayed, or the waiter has just left."""
        number, inode = waiting.relay, waiting.opening.inode
        if any(one.inode == inode and _is_relayed(one) for one in self._relays.values()):
            return False
        try:
            ours = os.open(waiting.link, (os.O_WRONLY if waiting.is_read else os.O_RDONLY) | os.O_NONBLOCK)
        except OSError:
            return False
        relay = self._add(number, inode, is_read=waiting.is_read)
        relay.size_bytes = relay.size_bytes or size_of(ours)
        post(FifoOpened(number))
        if waiting.is_read:
            relay.sink = FifoSink(number, ours, post)
        else:
            relay.source = FifoSource(number, ours, post)
        return True


def _unread_fifo(call: InterceptedCall, tree_pids: list[int]) -> FifoOpening | None:
    """The FIFO of home that the call opens, unless the tree itself reads it.  Blocks."""
    try:
        opening = opening_in(call.tid, call.number, call.words, is_waiting=False)
    except (OSError, ValueError, OverflowError):
        return None  # the kernel reports the error
    if opening is not None and (held := held_fifos(tree_pids).get(opening.inode)) is not None and held.is_read:
        os.close(opening.fd)
        return None
    return opening


def _is_relayed(relay: GuestRelay) -> bool:
    """Whether the shim holds the other end of the body's FIFO."""
    return (relay.sink is not None and relay.sink.fd >= 0) or (relay.source is not None and not relay.source.ended)


def _is_at_end(fifo: HeldFifo) -> bool:
    """Whether the FIFO has had a writer and has none now, which is also its state after CRIU reopens it."""
    return _ask(fifo, hung_up)


def _ask(fifo: HeldFifo, question: Callable[[int], int]) -> bool:
    fd = copy_descriptor(fifo.pid, fifo.number)
    try:
        return bool(question(fd))
    finally:
        os.close(fd)
