"""The FUSE proxy, the host's end of MFS: copies whole FUSE messages between /dev/fuse and a stream.

It always closes the FUSE descriptor when it ends. That fails all waiting requests, so no process hangs when home is
gone. Stop the proxy through `stop_fd` rather than killing it (see blocking_notifications).
"""

import errno
import os
import select
import socket
import time
from dataclasses import dataclass
from typing import Final, NoReturn

from migrated.linux.resumable_stream import Stream, pending
from migrated.mfs.client.cached_reads import RETRY_MS
from migrated.mfs.client.compiler_mode import CompilerMode
from migrated.mfs.client.connection import Ended, ProxyConnection, ProxyEndReason
from migrated.mfs.client.held_requests import HeldRequests
from migrated.mfs.client.jail_parts import JailParts
from migrated.mfs.client.order_gate import OrderGate
from migrated.mfs.client.proxy_modes import ProxyMode, StandingMode
from migrated.mfs.client.uid_swap import read_request
from migrated.mfs.protocol.extensions import Extension
from migrated.mfs.protocol.request_order import RequestOrder
from migrated.mfs.protocol.sequence import Order
from omprotocol.timeouts import scaled

STALL_S: Final = scaled(30.0)
"""Default for how long home may stay silent while a reply is outstanding."""
_LAZY_MS: Final = 10
"""How long requests that are not urgent wait for company: longer than a short command takes to start the next."""
_GATE_MS: Final = 1
"""How often the gate is polled while it holds something."""
_QUEUED_MAX: Final = 4096
"""A flush reads at most this many requests, in case the body makes new ones as fast as they are answered."""
_READ_AGAIN: Final = (errno.ENOENT, errno.EINTR)
_NO_PARTS: Final = JailParts()


@dataclass(frozen=True, slots=True)
class ProxyResult:
    """Why the proxy ended, and its counts of requests, forwarded replies and rejected replies."""

    reason: ProxyEndReason
    requests: int
    replies: int
    refused: int


def run_proxy(
    fuse_fd: int,
    stream: Stream,
    stop_fd: int | None = None,
    *,
    stall_s: float | None = STALL_S,
    order: Order | None = None,
    jail: JailParts = _NO_PARTS,
) -> ProxyResult:
    """Forward messages until one side ends. Blocks, and is meant to run in its own process.

    * `fuse_fd` comes from `open_device`. It is made non-blocking and closed at the end. Waiting processes are released
      only if it is the last copy.
    * `stream` is connected, with the TLS handshake done. It is made non-blocking and left open.
    * `stop_fd` ends the proxy when it becomes readable.
    * `stall_s` limits home's silence while a reply is outstanding; None means no limit.
    * `order` enables write-behind. Its creator keeps other messages from overtaking the writes, and with a
      RequestOrder the closes too.

    Network errors are reported in the result, not raised.
    """
    try:
        os.set_blocking(fuse_fd, False)
        if stream.family in (socket.AF_INET, socket.AF_INET6):
            stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        stream.settimeout(0)
        flushes = order if isinstance(order, RequestOrder) else None
        gate = OrderGate(fuse_fd, None if flushes is None else flushes.sync_points, jail)
        modes: dict[int, ProxyMode] = {} if flushes is None else {Extension.LATE_WRITES: StandingMode(jail.jobs)}
        if modes and jail.jobs is not None and jail.held is not None:
            modes[Extension.NO_OPENS] = CompilerMode(jail.jobs, jail.held, gate)
        connection = ProxyConnection(fuse_fd, stream, order, gate, jail, modes)
        try:
            _run(connection, fuse_fd, stream, stop_fd, stall_s, flushes, jail.held, gate)
        except Ended as end:
            return ProxyResult(end.reason, connection.requests, connection.replies, connection.refused)
        finally:
            connection.fail(errno.ENOTCONN)
            gate.end()
    finally:
        os.close(fuse_fd)


def _run(
    connection: ProxyConnection,
    fuse_fd: int,
    stream: Stream,
    stop_fd: int | None,
    stall_s: float | None,
    flushes: RequestOrder | None,
    held: HeldRequests | None,
    gate: OrderGate,
) -> NoReturn:
    poller, stream_fd = select.poll(), stream.fileno()
    if stop_fd is not None:
        poller.register(stop_fd, select.POLLIN)
    if held is not None:
        poller.register(held.proxys_end, select.POLLIN)
    answers_fd = -1 if flushes is None else flushes.sync_points.proxys_end.fileno()
    if flushes is not None:
        flushes.watch(fuse_fd)
        poller.register(answers_fd, select.POLLIN)
        poller.register(flushes.input_marks.proxys_end, select.POLLIN)
    fuse_mask = stream_mask = -1
    more = True
    while True:
        wanted = select.POLLIN if connection.has_room() else 0
        if wanted != fuse_mask:
            fuse_mask = wanted
            poller.register(fuse_fd, wanted)
            poller.register(gate.echoes, wanted)
            if flushes is not None:
                poller.register(flushes.asked, wanted)
        wanted = select.POLLIN | select.POLLOUT if connection.wants_to_write() else select.POLLIN
        if wanted != stream_mask:
            stream_mask = wanted
            poller.register(stream_fd, wanted)
        events = poller.poll(0 if more else _GATE_MS if gate else _wait_ms(connection, stall_s))
        is_readable = more
        for fd, _ in events:
            if fd == fuse_fd:
                if flushes is not None:
                    flushes.takes_requests()
                _read_requests(connection, fuse_fd)
            elif fd == stream_fd:
                is_readable = True
            elif fd == stop_fd:
                raise Ended(ProxyEndReason.STOPPED)
            elif fd == answers_fd:
                gate.poll(time.monotonic())
            elif held is not None and fd == held.proxys_end.fileno():
                if not held.pass_reply(fuse_fd):
                    raise Ended(ProxyEndReason.STOPPED)
            elif flushes is not None and fd == flushes.asked:
                _begin_flush(connection, fuse_fd, flushes)
            elif flushes is not None and fd == flushes.input_marks.proxys_end.fileno():
                flushes.input_marks.take()
            elif connection.has_room():
                connection.take(gate.echoes.recv_into(connection.room()))
        if gate:
            gate.poll(time.monotonic())
            if flushes is not None:
                flushes.takes_requests()
            connection.take_passed()
        if connection.has_waiting_reads():
            connection.retry_reads()
        if connection.is_urgent() or not events or connection.late_s() == 0:
            connection.send()
        if is_readable or pending(stream):
            more = connection.receive()
        elif stall_s is not None and (connection.silent_s() or 0.0) >= stall_s:
            raise Ended(ProxyEndReason.STALLED)
        if flushes is not None:
            flushes.settle()


def _begin_flush(connection: ProxyConnection, fuse_fd: int, flushes: RequestOrder) -> None:
    """Read what the kernel has queued. If the send buffer fills up first, the flush begins anew when it has room."""
    question = flushes.question()
    flushes.takes_requests()
    for _ in range(_QUEUED_MAX):
        if not connection.has_room():
            os.eventfd_write(flushes.asked, 1)
            return
        if not (count := _next_request(connection, fuse_fd)):
            break
        connection.take(count)
    connection.hurry()
    flushes.has_taken(question)


def _wait_ms(connection: ProxyConnection, stall_s: float | None) -> float | None:
    if connection.has_waiting_reads():
        return RETRY_MS
    if (late_s := connection.late_s()) is not None:
        return late_s * 1e3 + 1
    if connection.is_lazy():
        return _LAZY_MS
    if stall_s is None or (silent_s := connection.silent_s()) is None:
        return None
    return max(0.0, stall_s - silent_s) * 1e3 + 1


def _read_requests(connection: ProxyConnection, fuse_fd: int) -> None:
    while connection.has_room() and (count := _next_request(connection, fuse_fd)):
        if not connection.take(count):
            return


def _next_request(connection: ProxyConnection, fuse_fd: int) -> int:
    """Read a request into the connection's room, and return its size; 0 if none is queued."""
    while True:
        try:
            count = read_request(fuse_fd, connection.room())
        except BlockingIOError:
            return 0
        except OSError as error:
            if error.errno in _READ_AGAIN:
                continue
            raise Ended(ProxyEndReason.UNMOUNTED) from error
        if count == 0:
            raise Ended(ProxyEndReason.UNMOUNTED)
        return count
