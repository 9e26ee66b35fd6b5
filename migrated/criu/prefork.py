"""A process that is forked before it is known what it is to do, and that its parent's end does not cut short.

To fork an interpreter takes it and its child some 10 ms, for each page that they touch afterwards is copied: that is
better spent before a process is frozen.  The helper has a session of its own and none of its parent's descriptors but
those that come with its order.  Without an order it ends when the parent has closed its end, or has died.
"""

from __future__ import annotations

import contextlib
import os
import signal
import socket
from collections.abc import Callable, Sequence
from typing import Final

from migrated.linux import syscalls
from migrated.linux.seqpacket import DESCRIPTOR_LIMIT

_PART_BYTES: Final = 1 << 16
_MORE, _LAST = b"+", b"."


class Standby:
    """`job` is called in the child with the order and its descriptors, and returns the answer.  Raises OSError."""

    def __init__(self, job: Callable[[bytes, list[int]], bytes], fork: Callable[[], int] = os.fork) -> None:
        self._sock, theirs = socket.socketpair()
        with theirs:
            self.pid = fork()
            if self.pid == 0:
                status = 1
                try:
                    _serve(theirs, job)
                    status = 0
                finally:
                    os._exit(status)
        self._is_ordered = False

    def fileno(self) -> int:
        """Readable when there is an answer, or never will be."""
        return self._sock.fileno()

    def order(self, order: bytes, fds: Sequence[int]) -> None:
        """Once.  The descriptors stay the caller's, too.  That the helper has died shows in its `answer`."""
        self._is_ordered = True
        with contextlib.suppress(ConnectionError):
            for start in range(0, len(fds), DESCRIPTOR_LIMIT):
                socket.send_fds(self._sock, [_MORE], fds[start : start + DESCRIPTOR_LIMIT])
            self._sock.sendall(_LAST + order)
            self._sock.shutdown(socket.SHUT_WR)

    def answer(self) -> bytes:
        """Wait for its end; empty when it has died."""
        with self._sock:
            answer = _rest_of(self._sock)
        with contextlib.suppress(ChildProcessError):  # a caller that reaps everything was faster
            os.waitpid(self.pid, 0)
        return answer

    def dismiss(self) -> None:
        """Have it end, and wait for that, unless it has an order.  Idempotent."""
        if not self._is_ordered:
            self.order(b"", ())
            self.answer()


def _serve(parent: socket.socket, job: Callable[[bytes, list[int]], bytes]) -> None:
    # A copy of any descriptor of the parent's here, the far end of a stream above all, would keep that open.
    syscalls.close_descriptors_except({0, 1, 2, parent.fileno()})
    os.setsid()
    for signo in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(signo, signal.SIG_IGN)
    signal.set_wakeup_fd(-1)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    fds: list[int] = []
    word = _MORE
    while word == _MORE:
        word, some, _, _ = socket.recv_fds(parent, 1, DESCRIPTOR_LIMIT)
        fds += some
    if order := _rest_of(parent):
        parent.sendall(job(order, fds))


def _rest_of(sock: socket.socket) -> bytes:
    try:
        return b"".join(iter(lambda: sock.recv(_PART_BYTES), b""))
    except ConnectionResetError:  # it has died without reading
        return b""
