"""Pipes that a process with semaphores shares with other readers, such as the task queue of a pool.

Whoever holds the queue's lock reads exactly one message, so the body must never be given a byte that it does not read.
A blocked read(2) gets at most what it asks for.  poll(2) and its relatives are intercepted, and get a copy of the first
bytes, of which home later removes what was read.  Reads are reported before every call on a semaphore, and a copy
that no longer matches the pipe is withdrawn after it.  So under the lock, the copy is what the body would read at home.

A thread that holds no lock gets no copy, since another reader could take the same bytes.  Its poll is answered with the
events of the real pipe if that is possible (see `answer_poll`).  Otherwise the tree is recalled.
"""

import asyncio
import contextlib
import select
import struct
from collections.abc import Callable, Iterable

from migrated.core.syscall_table import numbers_of
from migrated.linux.seccomp_notify import InterceptedCall, answer_with, still_waits
from migrated.probe.blocked_reads import ONCE_READABLE_BYTES, wanted_bytes
from migrated.relay.ends import Post
from migrated.relay.guest_end import GuestRelay
from migrated.relay.messages import InputAnswer, PeekedInputRead
from migrated.relay.packet_pipes import packets_in
from migrated.relay.read_on_demand import AnnouncedInput, OnDemand
from migrated.relay.reopen import read_nonblocking
from migrated.resources.pools.messages import PipeFilled, PipeWanted

_READ_BYTES, _COPY_BYTES = 64 << 10, 4096
(_POLL,) = numbers_of("poll")
_EVENTS, _EVENTS_AT = struct.Struct("=h"), 4
"""In a struct pollfd.  The returned events follow."""


class GuardedSource(OnDemand):
    """Home's end of a guarded pipe."""

    _copy = b""

    def fetch(self, wanted: PipeWanted) -> bytes:
        """Carry out a request of the host."""
        data = b""
        if self.fd >= 0 and (wanted.is_awaited or not self._paused):
            if wanted.count > 0:
                data = self._consume(min(wanted.count, _READ_BYTES))
            else:
                data = self._copy = self._first_bytes()
        self._announce_again()
        return data

    @property
    def events(self) -> int:
        """The events of poll(2) if the pipe has data, or else 0."""
        poll = select.poll()
        if self.fd >= 0:
            poll.register(self.fd, select.POLLIN | select.POLLRDNORM)
        return next((events for _, events in poll.poll(0) if events & select.POLLIN), 0)

    def announce_input(self) -> None:
        """Tell the host as soon as the pipe has data, even if it has been told before."""
        self._announce_again()

    def handle_reply(self, answer: InputAnswer) -> None:
        """Remove from the pipe what the body has read of the copy."""
        if isinstance(answer, PeekedInputRead) and self.fd >= 0:
            count = max(0, min(answer.count, len(self._copy)))
            self._copy = b"" if answer.is_over else self._copy[count:]
            self._consume(count)

    def is_copy_outdated(self) -> bool:
        """Whether the host has a copy of bytes that another reader has taken since."""
        return bool(self._copy) and self.fd >= 0 and not self._first_bytes().startswith(self._copy)

    def _first_bytes(self) -> bytes:
        return b"".join(packets_in(f"/proc/self/fd/{self.fd}")[1][:1])[:_COPY_BYTES]

    def _consume(self, count: int) -> bytes:
        with contextlib.suppress(BlockingIOError):  # another reader was first
            return read_nonblocking(self.fd, count)
        return b""

    def _tell(self) -> None:
        self._is_announced = True
        self._post(PipeFilled(self.relay))


class GuardedPipe:
    """The host's end of a guarded pipe.  It has one request in progress at most.  `pids` returns the tree's PIDs."""

    def __init__(self, relay: GuestRelay, pids: Callable[[], Iterable[int]], post: Post) -> None:
        self._relay = relay
        self._pids = pids
        self._post = post
        self._plain = relay.awaited(relay.sink)
        self.is_read_by_home = False
        """Whether home has performed the body's last `get`."""
        self._is_copy = False
        self._poller = self._held_polls = self._events = 0
        self._waiting: dict[int, int | None] = {}
        """For each thread that has made a call here: its entry in PipeWanted if it may be waiting in a poll."""
        self._idle = asyncio.Event()
        self._idle.set()
        relay.is_filled = self._has_unread_input

    @property
    def file(self) -> tuple[int, int]:
        """Device and inode of the body's end."""
        return self._plain.file

    @property
    def announced(self) -> AnnouncedInput:
        """How to watch for a thread that waits for the data that home has announced."""
        return self._plain._replace(
            is_filled=self._is_served, answer=self._for_blocked_thread, is_bypassed=lambda: self.is_read_by_home
        )

    async def show_contents(self, call: InterceptedCall) -> int:
        """For this poll: make the body's end readable if, and only if, the pipe at home is.

        If home gives no copy of its data, returns its events instead; otherwise 0.
        """
        self._held_polls += 1
        try:
            while not self._idle.is_set():
                await self._idle.wait()
            self._poller = call.tid
            poller = call.tid if call.tid in self._waiting else 0
            self._waiting[call.tid] = None
            self._post(self._request(0, [poller], is_awaited=True))
            await self._idle.wait()
            if not self._events and (call.number != _POLL or call.integer(2)):
                self._waiting[call.tid] = poller
            return self._events
        finally:
            self._held_polls -= 1

    def receive(self, data: bytes, events: int) -> None:
        """Put home's answer into the body's end."""
        self._events = events
        if self._is_copy:
            self._relay.set_peeked(data)  # written before the waiters of `_idle` run
        elif data and self._relay.sink is not None:
            self._relay.sink.give(data)
        self._idle.set()

    def report_reads(self, thread: int) -> None:
        """Before a call of `thread` on a semaphore.  The copy stays if another thread's poll may be about to see it."""
        self._waiting[thread] = None
        if thread == self._poller:
            self.withdraw_copy()
        elif self._relay.peeked is not None:
            self._relay.peeked.report_read()

    def withdraw_copy(self) -> None:
        """Take back the unread part of the copy, and report the rest to home."""
        self._relay.set_peeked(b"")

    def _has_unread_input(self) -> bool:
        """A return could put such input back only behind what the pool's other workers are reading."""
        return not self._is_copy and not self._plain.is_over() and self._plain.is_filled()

    def _is_served(self) -> bool:
        return bool(self._held_polls) or not self._idle.is_set() or self._plain.is_filled()

    def _for_blocked_thread(self, count: int) -> PipeWanted:
        if count == ONCE_READABLE_BYTES:  # perhaps only a poll
            count = max((wanted_bytes(pid, self.file, with_polls=False) for pid in self._pids()), default=0)
        pollers = [one for one in self._waiting.values() if one is not None]  # not a poll that is yet to be intercepted
        return self._request(count, pollers if self._waiting else [0])

    def _request(self, count: int, pollers: list[int], *, is_awaited: bool = False) -> PipeWanted:
        self.withdraw_copy()
        self._idle.clear()
        self._is_copy, self.is_read_by_home = not count, False
        return PipeWanted(self._relay.spec.relay, count, is_awaited, pollers)


def answer_poll(listener: int, call: InterceptedCall, events: int) -> bool:
    """Answer a poll(2) for the input of a single descriptor with these events.  False for any other call."""
    if call.number != _POLL or call.integer(1) != 1:
        return False
    with contextlib.suppress(OSError, struct.error), open(f"/proc/{call.tid}/mem", "r+b", buffering=0) as memory:
        if still_waits(listener, call):  # otherwise the memory may be in other use by now
            memory.seek(call.words[0] + _EVENTS_AT)
            (wanted,) = _EVENTS.unpack(memory.read(_EVENTS.size))
            memory.write(_EVENTS.pack(events & (wanted | select.POLLHUP)))
            answer_with(listener, call, 1)
        return True
    return False
