"""Reading on demand, for input that other processes at home also read.

In `while read file; do gzip $file; done` each gzip inherits the list as its input, and a forked child inherits its
parent's connections.  Home must not consume such input unless the body reads it.  So home announces that input is
available, the guest shim watches for a process that blocks on it, and home then reads only as much as that asks for.

A body that waits in poll(2) or select(2), only peeks, or has a signal handler that could end its read, may read less
than it is given, and the others would miss the rest.  So it is recalled, unless the input is a pipe whose other readers
only wait for it, or make's jobserver.
"""

import asyncio
import contextlib
import os
import select
import socket
from collections.abc import Callable, Iterable
from typing import NamedTuple

from migrated.core.errors import ProcessGone
from migrated.linux.clock import now
from migrated.linux.queues import unread_bytes
from migrated.probe.blocked_reads import wanted_bytes
from migrated.probe.maps import read_status
from migrated.probe.sockets.state import polled
from migrated.relay.ends import Post, Source, hung_up
from migrated.relay.input_order import InputOrder
from migrated.relay.messages import InputAnswer, InputAvailable, InputWanted
from migrated.relay.needless_calls import catches_signals, may_abandon_read
from migrated.relay.reopen import read_nonblocking
from migrated.relay.socket_ends import SocketSource
from migrated.wire.messages import Message

_FIRST_PAUSE_S, _LONGEST_PAUSE_S = 0.0005, 0.05
_RARE_PAUSE_S = 1.0
_WORKERS_DELAY = 0.25
"""A worker gets input later by at most this part of the time for which it has left that input unread."""
RECALL_PAUSE_S = 0.25
"""Input for which a recall was requested is announced again after this time, in case the body is still away."""
_ENDS = select.POLLRDHUP | select.POLLHUP


class OnDemand(Source):
    """A Source at home that reads only what the host asks for."""

    _is_announced = False
    _wanted_bytes = 0
    _keeps_requests = False
    _timer: asyncio.TimerHandle | None = None

    def handle_reply(self, answer: InputAnswer) -> None:
        """A request lapses if another process was faster: the body may no longer wait when the next input comes."""
        if isinstance(answer, InputWanted):
            self._wanted_bytes = answer.count if self._keeps_requests or self.has_unsent else 0
            self._is_announced &= bool(self._wanted_bytes)
            self._update()

    def send_announced(self) -> None:
        """Nothing is sent unasked."""

    def catch_up(self) -> bool:
        """Announce it anew, since others may have read what was announced before."""
        self._announce_again()
        if self._may_read() and self.has_unsent:
            self._readable()
        return self.has_unsent

    def put_off(self) -> None:
        """Leave a request for input unanswered, because the body is being recalled."""
        self._later(RECALL_PAUSE_S, self._announce_again)

    def close(self) -> None:
        """Cancel the timer, stop and close the descriptor."""
        if self._timer is not None:
            self._timer.cancel()
        super().close()

    def _later(self, delay_s: float, callback: Callable[[], None]) -> None:
        """Schedule a callback, replacing the one that is pending."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_later(delay_s, callback)

    def _tell(self) -> None:
        self._is_announced = True
        self._post(InputAvailable(relay=self.relay))

    def _announce_again(self) -> None:
        self._is_announced = False
        self._update()

    def _may_read(self) -> bool:
        return super()._may_read() and (not self._is_announced or self._wanted_bytes > 0)

    def _readable(self) -> None:
        if self._wanted_bytes > 0:
            super()._readable()
        elif self._has_input():
            self._tell()
        elif self._is_over():
            self._at_end()
        self._update()

    def _has_input(self) -> bool:
        return unread_bytes(self.fd) > 0

    def _is_over(self) -> bool:
        return hung_up(self.fd)

    def _take_wanted(self) -> int:
        count, self._wanted_bytes, self._is_announced = self._wanted_bytes, 0, False
        return count


class SharedSource(OnDemand):
    """Reads a pipe on demand."""

    def _read(self) -> bytes:
        return read_nonblocking(self.fd, self._take_wanted())


class TokenSource(SharedSource):
    """Reads a jobserver pipe on demand, one token per request."""

    _keeps_requests = True

    def join(self, inputs: InputOrder) -> None:
        """A client must expect that others have taken the tokens, so they need no order."""

    def _take_wanted(self) -> int:
        return min(super()._take_wanted(), 1)


class SharedSocketSource(OnDemand, SocketSource):
    """Reads a unix socket on demand."""

    def _has_input(self) -> bool:
        return unread_bytes(self.fd) > 0 or not self._is_over()  # an empty packet

    def _is_over(self) -> bool:
        return bool(polled(self._sock, select.POLLRDHUP) & _ENDS)

    def _most_bytes(self) -> int:
        return self._take_wanted()


class AnnouncedInput(NamedTuple):
    """Input that home has announced and the body has not asked for yet.

    `file`: device and inode of the body's end.  `is_filled`: whether earlier input is still unread.  `is_over`: whether
    the relay is closed.  `answer`: builds the request for a number of bytes.  `is_bypassed`: whether the body gets
    this input in another way at present, so that it is unlikely to read it.
    """

    file: tuple[int, int]
    is_filled: Callable[[], bool]
    is_over: Callable[[], bool]
    answer: Callable[[int], Message]
    is_terminal: bool = False
    is_bypassed: Callable[[], bool] = lambda: False

    def wanted_bytes(self, pids: Iterable[int]) -> int:
        """The largest read for which one of these processes is blocked, or 0."""
        return max((wanted_bytes(pid, self.file, or_own_terminal=self.is_terminal) for pid in pids), default=0)


class SharedInput:
    """The host's side: requests announced input when the body waits for it."""

    def __init__(self) -> None:
        self._waiting: dict[object, AnnouncedInput] = {}
        self._is_announced = asyncio.Event()
        self._expected_s = 0.0
        self.is_of_worker = False
        """The body takes tasks from a pool's queue.  Other input, as on standard input, is probably its parent's."""

    def told(self, key: object, awaited: AnnouncedInput) -> None:
        """Record that home has announced input for `key`, so that `run` watches for a process that waits for it."""
        self._waiting[key] = awaited
        if not awaited.is_bypassed():
            self._expected_s = now()
        self._is_announced.set()

    def expect_reader(self) -> None:
        """A process is probably about to read: poll at short intervals again."""
        self._expected_s = now()
        self._is_announced.set()

    def served(self, key: object) -> None:
        """Stop watching `key`, because its input has arrived without a request."""
        self._waiting.pop(key, None)

    async def run(self, pids: Callable[[], Iterable[int]], post: Post) -> None:
        """Poll for blocked readers while input is announced, until cancelled.  `pids` returns PIDs on this machine."""
        while True:
            await self._is_announced.wait()
            self._is_announced.clear()
            pause_s = _FIRST_PAUSE_S
            while self._waiting and not self._is_announced.is_set():
                self._ask(pids, post)
                if self._waiting:
                    with contextlib.suppress(TimeoutError):
                        async with asyncio.timeout(max(pause_s, self._least_pause_s())):
                            await self._is_announced.wait()
                    pause_s = min(2 * pause_s, _LONGEST_PAUSE_S)

    def _least_pause_s(self) -> float:
        if all(one.is_bypassed() for one in self._waiting.values()):
            return _RARE_PAUSE_S
        return min(_RARE_PAUSE_S, _WORKERS_DELAY * (now() - self._expected_s)) if self.is_of_worker else 0.0

    def _ask(self, pids: Callable[[], Iterable[int]], post: Post) -> None:
        for key, one in list(self._waiting.items()):
            if one.is_over():
                del self._waiting[key]
            elif not one.is_filled() and (count := one.wanted_bytes(pids())):
                del self._waiting[key]
                request = one.answer(count)
                if isinstance(request, InputWanted):
                    readers = [pid for pid in pids() if wanted_bytes(pid, one.file, with_polls=False) >= count]
                    request.is_polling, request.has_handlers = not readers, any(map(_has_handlers, readers))
                post(request)


def _has_handlers(pid: int) -> bool:
    with contextlib.suppress(ProcessGone):
        return catches_signals(read_status(pid)) or may_abandon_read(pid)
    return False


def file_of_socket(inode: int) -> tuple[int, int]:
    """Device and inode number of a socket, as a descriptor for it shows them."""
    with socket.socket(socket.AF_UNIX) as one:  # all sockets are on one file system
        return os.fstat(one.fileno()).st_dev, inode
