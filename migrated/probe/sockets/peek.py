"""Reads everything that is queued in a unix socket without removing it (MSG_PEEK).

The kernel shows an empty packet only to the first reader that peeks this way (__skb_try_recv_from_queue).
"""

import contextlib
import fcntl
import select
import socket
import sys
import termios
from typing import NamedTuple

from migrated.probe.sockets.state import polled

PEEK_OFFSET = 42
"""SO_PEEK_OFF of asm-generic/socket.h."""
PACKET_BYTES = 4 << 20
"""A buffer size larger than any packet.  The kernel reports the length of the first packet only."""


class SocketQueue(NamedTuple):
    """A socket's queued data.  `parts`: packets, or pieces of a stream.  `has_descriptors`: some carry descriptors."""

    parts: list[bytes]
    has_descriptors: bool


def peek_queue(sock: socket.socket) -> SocketQueue:
    """Peek at the whole queue.  The processes that hold the socket must be stopped.  Never blocks.  Raises OSError."""
    parts, all_flags = [], 0
    has_ended = sock.type != socket.SOCK_DGRAM and polled(sock, select.POLLRDHUP) & select.POLLRDHUP
    left_bytes = int.from_bytes(fcntl.ioctl(sock, termios.FIONREAD, bytes(4)), sys.byteorder)
    before = sock.getsockopt(socket.SOL_SOCKET, PEEK_OFFSET)
    sock.setsockopt(socket.SOL_SOCKET, PEEK_OFFSET, 0)
    try:
        with contextlib.suppress(BlockingIOError, ConnectionError):
            while True:
                data, _, flags, _ = sock.recvmsg(PACKET_BYTES, 0, socket.MSG_PEEK | socket.MSG_DONTWAIT)
                if not data and has_ended and (left_bytes <= 0 or sock.type == socket.SOCK_STREAM):
                    break
                parts.append(data)
                all_flags |= flags
                left_bytes -= len(data)
    finally:
        sock.setsockopt(socket.SOL_SOCKET, PEEK_OFFSET, before)
    return SocketQueue(parts, bool(all_flags & socket.MSG_CTRUNC))
