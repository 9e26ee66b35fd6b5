"""A shared pipe for a guest that looks at it without ever waiting, as a chess engine does between two moves.

Such a guest cannot be seen wanting its input, and what it were given would be lost to the others with it.  So while
no other can read, as under `su -c` or `time`, it is shown a copy, and home takes from the pipe what it has read.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Callable

from migrated.linux.queues import unread_bytes
from migrated.relay.ends import Post, Sink
from migrated.relay.messages import InputAnswer, InputShown, ShownRead
from migrated.relay.packet_pipes import packets_in
from migrated.relay.read_on_demand import SharedSource
from migrated.relay.reopen import read_at_once, read_back

_HOME_LOOK_S, _GUEST_LOOK_S = 0.1, 0.02


class ShowingSource(SharedSource):
    """Home's side, paused at first; `is_left_to_it`: whether nobody at home can read now."""

    def __init__(self, relay: int, fd: int, post: Post, is_left_to_it: Callable[[], bool]) -> None:
        super().__init__(relay, fd, post, paused=True)
        self._is_left_to_it = is_left_to_it
        self._shown_bytes = 0

    def hear(self, answer: InputAnswer) -> None:
        """As in OnDemand.  Who has asked while the copy was on its way gets that."""
        if isinstance(answer, ShownRead) and not self.ended:
            count = max(0, min(answer.count, self._shown_bytes))
            self._shown_bytes -= count
            with contextlib.suppress(BlockingIOError):  # a stranger has opened the FIFO and was faster
                read_at_once(self.fd, count)
            if answer.is_over:
                self._shown_bytes = 0
                self._tell_anew()
        elif not self._shown_bytes:
            super().hear(answer)

    def _tell(self) -> None:
        super()._tell()
        self._later(_HOME_LOOK_S, self._look)

    def _look(self) -> None:
        if not self._is_told:
            return
        self._later(_HOME_LOOK_S, self._look)
        if self._shown_bytes:
            if unread_bytes(self.fd) < self._shown_bytes or not self._is_left_to_it():
                self._post(InputShown(self.relay))
        elif not (self._paused or self._wanted_bytes) and self._is_left_to_it():
            for piece in packets_in(f"/proc/self/fd/{self.fd}")[1][:1]:
                self._shown_bytes = len(piece)
                self._post(InputShown(self.relay, piece))


class ShownCopy:
    """The guest's side: `data` goes into the pipe of `sink` when the body has read what it was given before."""

    def __init__(self, sink: Sink, data: bytes) -> None:
        self._sink = sink
        self._waiting = data
        self._left_bytes = 0
        self._timer: asyncio.Handle = asyncio.get_running_loop().call_soon(self._tick)

    def look(self) -> None:
        """Tell home what the body has read of it by now."""
        if self._left_bytes and self._sink.fd >= 0 and (left := unread_bytes(self._sink.fd)) < self._left_bytes:
            self._tell(left, is_over=not left)

    def withdraw(self) -> None:
        """Take the rest away from the body.  Idempotent.  Raises OSError."""
        if not self._timer.cancelled() and self._sink.fd >= 0:
            self._tell(len(read_back(self._sink.fd)) if self._left_bytes else 0, is_over=True)

    def _tick(self) -> None:
        if self._sink.fd < 0:
            return
        self._timer = asyncio.get_running_loop().call_later(_GUEST_LOOK_S, self._tick)
        if self._waiting and self._sink.is_written and not unread_bytes(self._sink.fd):
            with contextlib.suppress(BrokenPipeError, BlockingIOError):  # a FIFO, which it may open again
                self._left_bytes, self._waiting = os.write(self._sink.fd, self._waiting), b""
        self.look()

    def _tell(self, left_bytes: int, *, is_over: bool) -> None:
        count, self._left_bytes = self._left_bytes - left_bytes, 0 if is_over else left_bytes
        if is_over:
            self._timer.cancel()
        self._sink.post(ShownRead(self._sink.relay, count, is_over))
