"""Pipes that a process with semaphores shares with other readers, such as the task queue of a pool.

The body must never be given a byte that it does not read, since another reader needs it.  So the hooks announce each
read of a pipe with the mode bit GUARDED, and home then takes at most what that asks for.  The same happens for a read
that has had to wait.  poll(2) and its relatives are intercepted, and get a copy of the first bytes, which is withdrawn
before a read.  If a call that bypasses the hooks reads the copy, home removes those bytes afterwards.
"""

import asyncio
import contextlib
import os
import stat
from collections.abc import Callable, Iterable

from migrated.core.syscall_rules import GUARDED
from migrated.probe.blocked_reads import ONCE_READABLE_BYTES, wanted_bytes
from migrated.relay.ends import Post
from migrated.relay.guest_end import GuestRelay
from migrated.relay.messages import InputAnswer, PeekedInputRead
from migrated.relay.needless_calls import may_abandon_read
from migrated.relay.packet_pipes import packets_in
from migrated.relay.read_on_demand import AnnouncedInput, OnDemand
from migrated.relay.reopen import read_nonblocking
from migrated.resources.pools.messages import PipeFilled, PipeWanted

_READ_BYTES, _COPY_BYTES = 64 << 10, 4096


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

    def announce_input(self) -> None:
        """Tell the host as soon as the pipe has data, even if it has been told before."""
        self._announce_again()

    def handle_reply(self, answer: InputAnswer) -> None:
        """Remove from the pipe what the body has read of the copy."""
        if isinstance(answer, PeekedInputRead) and self.fd >= 0:
            count = max(0, min(answer.count, len(self._copy)))
            self._copy = b"" if answer.is_over else self._copy[count:]
            self._consume(count)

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
        self._poller = self._held_calls = 0
        self._idle = asyncio.Event()
        self._idle.set()
        relay.is_filled = self._has_unread_input
        relay.spec.is_looped = False  # each look at it goes to home anyway
        if relay.sink is not None and relay.sink.fd >= 0:
            os.fchmod(relay.sink.fd, stat.S_IMODE(os.fstat(relay.sink.fd).st_mode) | GUARDED)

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

    async def before_call(self, thread: int, count: int) -> None:
        """Put up to `count` bytes of the pipe at home into the body's end.  With 0, only a copy of the first ones."""
        self._held_calls += 1
        try:
            while not self._idle.is_set():
                await self._idle.wait()
            self._poller = thread
            if not self._has_unread_input():
                self._post(self._request(count, is_awaited=not count))
                await self._idle.wait()
        finally:
            self._held_calls -= 1

    def receive(self, data: bytes) -> None:
        """Put home's answer into the body's end."""
        if self._is_copy:
            self._relay.set_peeked(data)  # written before the waiters of `_idle` run
        elif data and self._relay.sink is not None:
            self._relay.sink.give(data)
        self._idle.set()

    def report_reads(self, thread: int) -> None:
        """Before a call of `thread` on a semaphore.  The copy stays if another thread's poll may be about to see it."""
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
        return bool(self._held_calls) or not self._idle.is_set() or self._plain.is_filled()

    def _for_blocked_thread(self, count: int) -> PipeWanted:
        if count == ONCE_READABLE_BYTES:  # perhaps only a poll
            count = max((wanted_bytes(pid, self.file, with_polls=False) for pid in self._pids()), default=0)
        request = self._request(count)
        at_risk = filter(may_abandon_read, self._pids())
        request.may_be_left = any(wanted_bytes(pid, self.file, with_polls=False) for pid in at_risk)
        return request

    def _request(self, count: int, *, is_awaited: bool = False) -> PipeWanted:
        self.withdraw_copy()
        self._idle.clear()
        self._is_copy, self.is_read_by_home = not count, False
        return PipeWanted(self._relay.spec.relay, count, is_awaited)
