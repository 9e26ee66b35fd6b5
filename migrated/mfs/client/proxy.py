"""The guest end of MFS: moves whole FUSE messages between /dev/fuse and a stream (see line).

Owns: the descriptor it is given. It closes it in every case when it ends, which turns every request that waits into
an error, so that no process of the guest hangs when home is gone.  Stop it rather than kill it (see slow_news).
"""

from __future__ import annotations

import errno
import os
import select
import socket
from dataclasses import dataclass
from typing import Final, NoReturn

from migrated.linux.resumable_stream import pending
from migrated.mfs.client.blocking_notifications import SlowNews
from migrated.mfs.client.connection import LAZY_S, Ended, Line, PumpReason, Stream
from migrated.mfs.protocol.sequence import Order
from migrated.mfs.protocol.write_behind import SOON_S
from omprotocol.timeouts import scaled

STALL_S: Final = scaled(30.0)
"""Default of how long home may owe an answer without sending anything."""
_READ_AGAIN: Final = (errno.ENOENT, errno.EINTR)


@dataclass(frozen=True, slots=True)
class PumpEnd:
    """Outcome of a pump: why, how many requests and replies passed, how many replies the kernel refused."""

    reason: PumpReason
    requests: int
    replies: int
    refused: int


def pump(
    fuse_fd: int,
    stream: Stream,
    stop_fd: int | None = None,
    *,
    stall_s: float | None = STALL_S,
    order: Order | None = None,
) -> PumpEnd:
    """Move messages until one side ends; blocks, meant for a process of its own.

    fuse_fd: from mount.open_device(), becomes non-blocking and is closed at the end; it must be the last copy for
    waiting processes to be freed. stream: connected (TLS handshake done), becomes non-blocking, stays open.
    stop_fd: ends the pump when readable. stall_s: seconds home may be silent while an answer is due, None: for ever.
    order: small writes may be answered ahead, since whoever made it keeps them in order with all else.
    Network errors are an outcome, not an exception.
    """
    try:
        os.set_blocking(fuse_fd, False)
        if stream.family in (socket.AF_INET, socket.AF_INET6):
            stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        stream.settimeout(0)
        news = SlowNews(fuse_fd)
        line = Line(fuse_fd, stream, order, news.tell)
        try:
            _run(line, fuse_fd, stream, news.echoes, stop_fd, stall_s)
        except Ended as end:
            return PumpEnd(end.reason, line.requests, line.replies, line.refused)
        finally:
            line.fail(errno.ENOTCONN)
            news.end()
    finally:
        os.close(fuse_fd)


def _run(
    line: Line, fuse_fd: int, stream: Stream, echoes: socket.socket, stop_fd: int | None, stall_s: float | None
) -> NoReturn:
    poller, stream_fd = select.poll(), stream.fileno()
    if stop_fd is not None:
        poller.register(stop_fd, select.POLLIN)
    fuse_mask = stream_mask = -1
    more = True
    while True:
        wanted = select.POLLIN if line.has_room() else 0
        if wanted != fuse_mask:
            fuse_mask = wanted
            poller.register(fuse_fd, wanted)
            poller.register(echoes, wanted)
        wanted = select.POLLIN | select.POLLOUT if line.wants_to_write() else select.POLLIN
        if wanted != stream_mask:
            stream_mask = wanted
            poller.register(stream_fd, wanted)
        events = poller.poll(0 if more else _wait_ms(line, stall_s))
        heard = more
        for fd, _ in events:
            if fd == fuse_fd:
                _read_requests(line, fuse_fd)
            elif fd == stream_fd:
                heard = True
            elif fd == stop_fd:
                raise Ended(PumpReason.STOPPED)
            elif line.has_room():
                line.take(echoes.recv_into(line.room()))
        if line.is_urgent() or not events:
            line.send()
        if heard or pending(stream):
            more = line.receive()
        elif stall_s is not None and (line.silent_s() or 0.0) >= stall_s:
            raise Ended(PumpReason.STALLED)


def _wait_ms(line: Line, stall_s: float | None) -> float | None:
    if line.is_lazy():
        return LAZY_S * 1e3
    if stall_s is None or (silent_s := line.silent_s()) is None:
        return None
    return max(0.0, stall_s - silent_s) * 1e3 + 1


def _read_requests(line: Line, fuse_fd: int) -> None:
    while line.has_room():
        try:
            count = os.readv(fuse_fd, [line.room()])
        except BlockingIOError:
            return
        except OSError as error:
            if error.errno in _READ_AGAIN:
                continue
            raise Ended(PumpReason.UNMOUNTED) from error
        if count == 0:
            raise Ended(PumpReason.UNMOUNTED)
        if not (line.take(count) or (line.more_soon and select.select([fuse_fd], [], [], SOON_S)[0])):
            return
