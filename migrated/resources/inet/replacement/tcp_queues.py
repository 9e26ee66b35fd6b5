"""Reads the queues of a TCP socket with their sequence numbers, without changing them.  Needs CAP_NET_ADMIN.

Source: TCP_REPAIR in net/ipv4/tcp.c.
"""

import contextlib
import select
import socket
import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from migrated.linux.queues import unread_bytes, unsent_bytes
from migrated.probe.sockets.state import polled, tcp_state

TCP_REPAIR, TCP_REPAIR_QUEUE, TCP_QUEUE_SEQ = 19, 20, 21
RECEIVE_QUEUE, SEND_QUEUE = 1, 2
_OFF_WITHOUT_PROBE: Final = -1
_SEQUENCES: Final = 1 << 32
_SEGMENT_BYTES: Final = 1 << 20
"""The send queue begins with a whole segment, even if a part of that is acknowledged."""
_SHUT: Final = frozenset({4, 5, 7, 9, 11})
"""FIN_WAIT1, FIN_WAIT2, CLOSE, LAST_ACK, CLOSING."""
_PEEK: Final = socket.MSG_PEEK | socket.MSG_DONTWAIT


class ReceiveQueue(NamedTuple):
    """The unread data of a socket, the sequence number that it expects next, and whether end of file follows."""

    data: bytes
    expected: int
    has_ended: bool


class SendQueue(NamedTuple):
    """The last bytes of a stream, which include all that its receiver may lack, and the sequence number after them."""

    data: bytes
    end: int

    def lacked_by(self, receiver: ReceiveQueue) -> bytes | None:
        """What the receiver has yet to get; None if that is more than `data`."""
        count = 0 if receiver.has_ended else (self.end - receiver.expected) % _SEQUENCES
        return self.data[len(self.data) - count :] if count <= len(self.data) else None


def is_shut(sock: socket.socket) -> bool:
    """Whether a socket that is or was connected can send no more.  Raises OSError."""
    return tcp_state(sock) in _SHUT


def read_received(sock: socket.socket) -> ReceiveQueue:
    """Raises OSError."""
    with _repairing(sock, RECEIVE_QUEUE):
        while True:
            expected, count = _sequence(sock), unread_bytes(sock)
            data = sock.recv(count, _PEEK) if count else b""
            has_ended = bool(polled(sock, select.POLLRDHUP) & select.POLLRDHUP)
            if _sequence(sock) == expected:  # nothing has arrived meanwhile
                return ReceiveQueue(data, expected, has_ended)


def read_sent(sock: socket.socket, unwritten: bytes = b"") -> SendQueue:
    """`unwritten`: what is still to be written to the socket.  Raises OSError."""
    with _repairing(sock, SEND_QUEUE):
        data = sock.recv(unsent_bytes(sock) + _SEGMENT_BYTES, _PEEK) if unsent_bytes(sock) else b""
        return SendQueue(data + unwritten, _sequence(sock) - is_shut(sock) + len(unwritten))  # a FIN has a number too


def _sequence(sock: socket.socket) -> int:
    return int(struct.unpack("I", sock.getsockopt(socket.IPPROTO_TCP, TCP_QUEUE_SEQ, 4))[0])


@contextlib.contextmanager
def _repairing(sock: socket.socket, queue: int) -> Iterator[None]:
    reuses = sock.getsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR)  # leaving repair mode clears it
    sock.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 1)
    try:
        sock.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR_QUEUE, queue)
        yield
    finally:
        sock.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, _OFF_WITHOUT_PROBE)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, reuses)
