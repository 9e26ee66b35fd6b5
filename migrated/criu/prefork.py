"""A helper process that is forked before its request is known, and that outlives its parent once it has one.

Forking an interpreter costs parent and child about 10 ms, because each page that they touch afterwards is copied.  That
time is better spent before the target process is frozen.  The helper has its own session, and none of its parent's
descriptors except those sent with the request.  Without a request it exits when the parent closes its socket or dies.
"""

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


class PreforkedHelper:
    """The handle of a process, forked in advance, that serves one request on `sock`.

    `pid` is 0 if another process has forked the helper, and reaps it.
    """

    def __init__(self, sock: socket.socket, pid: int = 0) -> None:
        self._sock = sock
        self.pid = pid
        self._has_request = False

    @classmethod
    def start(cls, job: Callable[[bytes, list[int]], bytes]) -> PreforkedHelper:
        """Fork a helper: see `start_helper`.  Raises OSError."""
        ours, theirs = socket.socketpair()
        with theirs:
            return cls(ours, start_helper(theirs, job))

    def fileno(self) -> int:
        """The descriptor that becomes readable when the helper has answered or died."""
        return self._sock.fileno()

    def order(self, order: bytes, fds: Sequence[int]) -> None:
        """Send the helper its only request, with copies of `fds`.  If it has died, `answer` reports that."""
        self._has_request = True
        with contextlib.suppress(ConnectionError):
            for start in range(0, len(fds), DESCRIPTOR_LIMIT):
                socket.send_fds(self._sock, [_MORE], fds[start : start + DESCRIPTOR_LIMIT])
            self._sock.sendall(_LAST + order)
            self._sock.shutdown(socket.SHUT_WR)

    def answer(self) -> bytes:
        """Wait for the helper to exit, and return its answer; empty if it died."""
        with self._sock:
            answer = _read_to_end(self._sock)
        if self.pid:
            with contextlib.suppress(ChildProcessError):  # a caller that reaps all children was faster
                os.waitpid(self.pid, 0)
        return answer

    def dismiss(self) -> None:
        """Make the helper exit and wait for it, unless it has a request.  Idempotent."""
        if not self._has_request:
            self.order(b"", ())
            self.answer()


def start_helper(
    helpers_end: socket.socket,
    job: Callable[[bytes, list[int]], bytes],
    fork: Callable[[], int] = os.fork,
    keep_fds: Sequence[int] = (),
) -> int:
    """Fork a child that calls `job` with the request and its descriptors, and answers with the result.

    Returns its PID.  Raises OSError.
    """
    if pid := fork():
        return pid
    status = 1
    try:
        _serve(helpers_end, job, keep_fds)
        status = 0
    finally:
        os._exit(status)


def _serve(parent: socket.socket, job: Callable[[bytes, list[int]], bytes], keep_fds: Sequence[int]) -> None:
    # An inherited descriptor, above all the far end of a stream, would keep its file open.
    syscalls.close_descriptors_except({0, 1, 2, parent.fileno(), *keep_fds})
    os.setsid()
    for signo in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(signo, signal.SIG_IGN)
    signal.set_wakeup_fd(-1)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    fds: list[int] = []
    marker = _MORE
    while marker == _MORE:
        marker, some, _, _ = socket.recv_fds(parent, 1, DESCRIPTOR_LIMIT)
        fds += some
    if order := _read_to_end(parent):
        parent.sendall(job(order, fds))


def _read_to_end(sock: socket.socket) -> bytes:
    try:
        return b"".join(iter(lambda: sock.recv(_PART_BYTES), b""))
    except ConnectionResetError:  # the peer died without reading
        return b""
