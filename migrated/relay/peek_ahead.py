"""Shared pipes that the body polls, as a chess engine does between moves.

Reading on demand cannot tell how much such a body will read, and never sees it wait if it does not block.  What it left
unread would be lost to the other readers.  So while no other process can read the pipe, as under `su -c` or `time`, the
body gets a copy of the data, and home removes from the pipe only what the body has read.
"""

import asyncio
import contextlib
import os
from collections.abc import Callable

from migrated.linux.queues import unread_bytes
from migrated.relay.ends import Post, Sink
from migrated.relay.messages import InputAnswer, InputPeeked, InputWanted, PeekedInputRead
from migrated.relay.packet_pipes import packets_in
from migrated.relay.read_on_demand import SharedSource
from migrated.relay.reopen import read_back, read_nonblocking

_HOME_POLL_S, _FIRST_GUEST_POLL_S, _GUEST_POLL_S = 0.1, 0.001, 0.02


class PeekAheadSource(SharedSource):
    """Sends the host a copy of a shared pipe's data without consuming it.  Runs at home, and starts paused.

    `is_sole_reader` returns whether the body is the only process that can read the pipe now.
    """

    def __init__(self, relay: int, fd: int, post: Post, is_sole_reader: Callable[[], bool]) -> None:
        super().__init__(relay, fd, post, paused=True)
        self._is_sole_reader = is_sole_reader
        self._copied_bytes = 0

    def handle_reply(self, answer: InputAnswer) -> None:
        """Consume what the body has read of the copy.  A request for input is ignored while a copy is outstanding."""
        if isinstance(answer, PeekedInputRead) and not self.ended:
            count = max(0, min(answer.count, self._copied_bytes))
            self._copied_bytes -= count
            with contextlib.suppress(BlockingIOError):  # another process opened it in /proc and read it first
                read_nonblocking(self.fd, count)
            if answer.is_over:
                self._copied_bytes = 0
                self._announce_again()
        elif not self._copied_bytes:
            if isinstance(answer, InputWanted) and answer.is_polling:
                self._send_copy()
            if not self._copied_bytes:
                super().handle_reply(answer)

    def _tell(self) -> None:
        super()._tell()
        self._later(_HOME_POLL_S, self._poll)

    def _poll(self) -> None:
        if not self._is_announced:
            return
        self._later(_HOME_POLL_S, self._poll)
        if self._copied_bytes:
            if unread_bytes(self.fd) < self._copied_bytes or not self._is_sole_reader():
                self._post(InputPeeked(self.relay))
        else:
            self._send_copy()

    def _send_copy(self) -> None:
        if self._is_announced and not (self._paused or self.ended or self._wanted_bytes) and self._is_sole_reader():
            for piece in packets_in(f"/proc/self/fd/{self.fd}")[1][:1]:
                self._copied_bytes = len(piece)
                self._post(InputPeeked(self.relay, piece))


class PeekedCopy:
    """A copy of the data in a shared pipe at home, offered to the body on the host.

    Writes `data` into the pipe of `sink` once the body has read all earlier input.
    """

    def __init__(self, sink: Sink, data: bytes) -> None:
        self._sink = sink
        self._waiting = data
        self._left_bytes = 0
        self._timer: asyncio.Handle = asyncio.get_running_loop().call_soon(self._tick, _FIRST_GUEST_POLL_S)

    def report_read(self) -> None:
        """Tell home how much of the copy the body has read."""
        if self._left_bytes and self._sink.fd >= 0 and (left := unread_bytes(self._sink.fd)) < self._left_bytes:
            self._tell(left, is_over=not left)

    def withdraw(self) -> None:
        """Take the unread part of the copy back out of the pipe.  Idempotent.  Raises OSError."""
        if not self._timer.cancelled() and self._sink.fd >= 0:
            self._tell(len(read_back(self._sink.fd)) if self._left_bytes else 0, is_over=True)

    def _tick(self, pause_s: float) -> None:
        if self._sink.fd < 0:
            return
        self._timer = asyncio.get_running_loop().call_later(pause_s, self._tick, min(2 * pause_s, _GUEST_POLL_S))
        if self._waiting and self._sink.is_written and not unread_bytes(self._sink.fd):
            with contextlib.suppress(BrokenPipeError, BlockingIOError):  # the body has closed its end
                self._left_bytes, self._waiting = os.write(self._sink.fd, self._waiting), b""
        self.report_read()

    def _tell(self, left_bytes: int, *, is_over: bool) -> None:
        count, self._left_bytes = self._left_bytes - left_bytes, 0 if is_over else left_bytes
        if is_over:
            self._timer.cancel()
        self._sink.post(PeekedInputRead(self._sink.relay, count, is_over))
