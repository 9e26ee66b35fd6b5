"""Input that others at home read, too: `while read file; do gzip $file; done` gives each gzip the list as its input,
and who is forked inherits the connections of his parent.

Of such input home takes only as much as somebody of the guest waits for, and when: it tells that there is something,
the guest's node looks who waits, and asks.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import select
import socket
from collections.abc import Callable, Iterable
from functools import partial
from typing import NamedTuple

from migrated.linux.queues import unread_bytes
from migrated.probe.blocked_reads import wanted_bytes
from migrated.probe.socket_state import polled
from migrated.relay.ends import Post, Source, hung_up
from migrated.relay.messages import InputAnswer, InputWaits, InputWanted
from migrated.relay.reopen import read_at_once
from migrated.relay.socket_ends import SocketSource, read_socket
from migrated.wire.messages import Message

_FIRST_PAUSE_S, _LONGEST_PAUSE_S = 0.0005, 0.05
_LOOK_S, _LYING_S, _QUEUED_S = 0.25, 3.0, 60.0
"""What lay in a pipe before the move, or was left by a reader, is most likely a queue of work and may lie longer."""
_ENDS = select.POLLRDHUP | select.POLLHUP


class OnDemand(Source):
    """Reads at home what is asked for."""

    _is_told = False
    _wanted_bytes = 0
    _timer: asyncio.TimerHandle | None = None

    def hear(self, answer: InputAnswer) -> None:
        """Take what the guest says about this input."""
        if isinstance(answer, InputWanted):
            self._wanted_bytes = answer.count
            self._update()

    def close(self) -> None:
        """As in Source."""
        if self._timer is not None:
            self._timer.cancel()
        super().close()

    def _later(self, delay_s: float, look: Callable[[], None]) -> None:
        """Instead of what was to be done later."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_later(delay_s, look)

    def _tell(self) -> None:
        self._is_told = True
        self._post(InputWaits(relay=self.relay))

    def _tell_anew(self) -> None:
        self._is_told = False
        self._update()

    def _may_read(self) -> bool:
        return super()._may_read() and (not self._is_told or self._wanted_bytes > 0)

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
        count, self._wanted_bytes, self._is_told = self._wanted_bytes, 0, False
        return count


class SharedSource(OnDemand):
    """For a pipe; `fd` as for Source."""

    def _read(self) -> bytes:
        return read_at_once(self.fd, self._take_wanted())


class TokenSource(SharedSource):
    """For the pipe of a jobserver: who waits until that is readable wants one token, not all."""

    def _take_wanted(self) -> int:
        return min(super()._take_wanted(), 1)


class PartedSource(SharedSource):
    """For a pipe of which the guest, or each other reader, has both ends; paused at first.  What nobody takes from it
    may be meant for a guest that looks without waiting, and so would never get it: `call_home` is called then, once.
    """

    def __init__(self, relay: int, fd: int, post: Post, call_home: Callable[[], None]) -> None:
        super().__init__(relay, fd, post, paused=True)
        self._call_home = call_home
        self._later(_LOOK_S, partial(self._look, unread_bytes(fd), _QUEUED_S))

    def _look(self, before_bytes: int, left_s: float) -> None:
        lying_bytes = unread_bytes(self.fd)
        if not before_bytes or not lying_bytes:
            left_s = _LYING_S
        elif lying_bytes < before_bytes:
            left_s = _QUEUED_S
        if left_s > 0:
            self._later(_LOOK_S, partial(self._look, lying_bytes, left_s - _LOOK_S))
        else:
            self._call_home()


class SharedSocketSource(OnDemand, SocketSource):
    """For a unix socket."""

    def _has_input(self) -> bool:
        return unread_bytes(self.fd) > 0 or not self._is_over()  # an empty packet

    def _is_over(self) -> bool:
        return bool(polled(self._sock, select.POLLRDHUP) & _ENDS)

    def _receive(self) -> bytes:
        return read_socket(self._sock, most_bytes=self._take_wanted())


class Awaited(NamedTuple):
    """What home has something for: device and inode of what the body reads from, whether it has still to read what it
    got before, and whether nobody is there any more; `answer`: what to say when somebody waits for so many bytes.
    """

    file: tuple[int, int]
    is_filled: Callable[[], bool]
    is_over: Callable[[], bool]
    answer: Callable[[int], Message]
    is_terminal: bool = False

    def wanted_bytes(self, family: Iterable[int]) -> int:
        """The most that one of these processes waits for."""
        return max((wanted_bytes(pid, self.file, or_own_terminal=self.is_terminal) for pid in family), default=0)


class SharedInput:
    """The guest's side: asks for the input that home has told of."""

    def __init__(self) -> None:
        self._waiting: dict[object, Awaited] = {}
        self._is_told = asyncio.Event()

    def told(self, key: object, awaited: Awaited) -> None:
        """Home has something for what is called `key`."""
        self._waiting[key] = awaited
        self._is_told.set()

    def served(self, key: object) -> None:
        """It has come without being asked for."""
        self._waiting.pop(key, None)

    async def run(self, family: Callable[[], Iterable[int]], post: Post) -> None:
        """Look who waits while home has something.  Until cancelled.  `family`: PIDs on this machine."""
        while True:
            await self._is_told.wait()
            self._is_told.clear()
            pause_s = _FIRST_PAUSE_S
            while self._waiting and not self._is_told.is_set():
                self._ask(family, post)
                if self._waiting:
                    with contextlib.suppress(TimeoutError):
                        async with asyncio.timeout(pause_s):
                            await self._is_told.wait()
                    pause_s = min(2 * pause_s, _LONGEST_PAUSE_S)

    def _ask(self, family: Callable[[], Iterable[int]], post: Post) -> None:
        for key, one in list(self._waiting.items()):
            if one.is_over():
                del self._waiting[key]
            elif not one.is_filled() and (count := one.wanted_bytes(family())):
                del self._waiting[key]
                post(one.answer(count))


def file_of_socket(inode: int) -> tuple[int, int]:
    """Device and inode number of a socket, as a descriptor for it shows them."""
    with socket.socket(socket.AF_UNIX) as one:  # all are of one file system
        return os.fstat(one.fileno()).st_dev, inode
