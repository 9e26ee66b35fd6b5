"""A TLS byte stream that resumes over a new connection when the old one is reset or times out.

There are no acknowledgements.  The socket buffers of both ends are capped, so the bytes that a broken connection can
lose are always among the last RETAINED_BYTES sent, which the sender keeps.  On a new connection both ends state how
many bytes they have sent and received, and resend the difference.  The caller notices only the delay.
"""

import contextlib
import os
import socket
import ssl
import struct
from collections.abc import Callable
from typing import Final

from migrated.linux.buffers import buffer
from omprotocol.timeouts import scaled

_SOCKET_BUFFER_BYTES: Final = 512 << 10
"""The size requested for each socket buffer.  The kernel doubles it."""
RETAINED_BYTES: Final = 6 * _SOCKET_BUFFER_BYTES
"""How much sent data is kept: a send buffer, a receive buffer, and a margin for one write and what TLS holds."""
_WRITE_BYTES: Final = _SOCKET_BUFFER_BYTES
"""The most that is given to TLS at once."""
_RECORD_BYTES: Final = 16 << 10
EXCHANGE_TIMEOUT_S: Final = scaled(20.0)
_SO_SNDBUFFORCE, _SO_RCVBUFFORCE = 32, 33
_TOTALS: Final = struct.Struct("!QQ")
_WOULD_BLOCK: Final = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


class StreamLost(OSError):
    """The stream cannot resume: the peer is gone for good, or needs bytes that are no longer kept."""


class ResumableStream:
    """A resumable stream with the socket methods that MFS uses.  Its descriptor number survives a reconnect.

    A method that finds the connection broken blocks until there is a new one, even on a non-blocking stream.  After any
    call, `pending` may be true although the descriptor is not readable.  `reconnect` returns a new connection to the
    same peer or raises StreamLost.  Exactly one end `leads`, that is, resends first.
    """

    def __init__(self, connection: ssl.SSLSocket, reconnect: Callable[[], ssl.SSLSocket], *, leads: bool) -> None:
        _cap_buffers(connection)
        self.family = connection.family
        self._connection = connection
        self._fd = os.dup(connection.fileno())
        self._reconnect = reconnect
        self._leads = leads
        self._timeout_s = connection.gettimeout()
        self._retained = buffer(RETAINED_BYTES)
        self._sent = self._received = 0
        self._unfinished = 0
        """The length of a write that counts as sent, but that `send` has not yet reported to its caller."""
        self._written = 0
        """How much of that write TLS has accepted."""
        self._recovered = memoryview(b"")

    def fileno(self) -> int:
        """The descriptor to poll."""
        return self._fd

    def pending(self) -> int:
        """The number of buffered bytes, which poll(2) does not report."""
        return len(self._recovered) or self._connection.pending()

    def settimeout(self, seconds: float | None) -> None:
        """Set the timeout as for a socket: None makes the stream blocking, 0 non-blocking."""
        self._timeout_s = seconds
        self._connection.settimeout(seconds)

    def setsockopt(self, level: int, option: int, value: int) -> None:
        """Set an option on the current connection.  It is lost on a reconnect."""
        self._connection.setsockopt(level, option, value)

    def recv_into(self, room: memoryview) -> int:
        """Receive at least one byte.  Raises StreamLost or, if it would block, the same errors as an SSLSocket."""
        while not self._recovered:
            try:
                if count := self._connection.recv_into(room):
                    self._received += count
                    return count
            except _WOULD_BLOCK:
                raise
            except OSError:
                pass  # treated like end-of-file
            self._resume()
        count = min(len(room), len(self._recovered))
        room[:count], self._recovered = self._recovered[:count], self._recovered[count:]
        return count

    def wait_for_bytes(self) -> None:
        """Block until there is something to receive.  Raises StreamLost."""
        first = memoryview(bytearray(1))
        self.recv_into(first)
        self._recovered = memoryview(bytes(first) + self._recovered)

    def send(self, data: bytes | memoryview) -> int:
        """Send data and return the number of bytes accepted.  Raises like `recv_into`.

        As with an SSLSocket, a call that would block must be repeated with the same data.
        """
        if not self._unfinished:
            # Count it beforehand: a TLS write that blocks or fails may already have delivered some of its records.
            self._unfinished, self._written = min(len(data), _WRITE_BYTES), 0
            self._retain(memoryview(data)[: self._unfinished])
        try:
            self._write(memoryview(data)[: self._unfinished])
        except _WOULD_BLOCK:
            raise
        except OSError:
            self._resume()
        count, self._unfinished = self._unfinished, 0
        return count

    def sendall(self, data: bytes | memoryview) -> None:
        """Send all of `data`.  The stream must be blocking.  Raises StreamLost."""
        rest = memoryview(data)
        while rest:
            rest = rest[self.send(rest) :]

    def close(self) -> None:
        """End the connection."""
        self._connection.close()
        os.close(self._fd)

    def _write(self, data: memoryview) -> None:
        """TLS gives the kernel one record at a time.  Corked, they share packets, and wake the peer less often."""
        if is_long := len(data) > _RECORD_BYTES:
            self._connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)
        try:
            while self._written < len(data):
                self._written += self._connection.send(data[self._written :])
        finally:
            if is_long:
                self._connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 0)

    def _retain(self, data: memoryview) -> None:
        while data:
            at = self._sent % RETAINED_BYTES
            count = min(len(data), RETAINED_BYTES - at)
            self._retained[at : at + count], data = data[:count], data[count:]
            self._sent += count

    def _resume(self) -> None:
        with contextlib.suppress(OSError):  # it may be closed already; if not, this notifies the peer
            self._connection.shutdown(socket.SHUT_RDWR)
        while True:
            connection = self._reconnect()
            try:
                missed = self._exchange(connection)
                break
            except OSError as error:
                connection.close()
                if isinstance(error, StreamLost):
                    raise
        connection.settimeout(self._timeout_s)
        self._connection.close()
        self._connection = connection
        os.dup2(connection.fileno(), self._fd, inheritable=False)
        self._written = self._unfinished  # the exchange has delivered it
        self._received += len(missed)
        self._recovered = memoryview(bytes(self._recovered) + missed)

    def _exchange(self, connection: ssl.SSLSocket) -> bytearray:
        """Resend what the peer missed and return what this end missed.  The ends take turns to avoid a deadlock."""
        _cap_buffers(connection)
        connection.settimeout(EXCHANGE_TIMEOUT_S)
        connection.sendall(_TOTALS.pack(self._sent, self._received))
        peer_sent, peer_received = _TOTALS.unpack(_receive(connection, _TOTALS.size))
        to_send, to_receive = self._sent - peer_received, peer_sent - self._received
        if not (0 <= to_send <= RETAINED_BYTES and 0 <= to_receive <= RETAINED_BYTES):
            raise StreamLost(f"cannot resume: {to_send} bytes would have to be sent again and {to_receive} received")
        if self._leads:
            self._send_last(connection, to_send)
        missed = _receive(connection, to_receive)
        if not self._leads:
            self._send_last(connection, to_send)
        return missed

    def _send_last(self, connection: ssl.SSLSocket, count: int) -> None:
        end = self._sent % RETAINED_BYTES
        if count > end:
            connection.sendall(self._retained[end - count :])
        connection.sendall(self._retained[max(0, end - count) : end])


Stream = socket.socket | ResumableStream
"""The kinds of stream that MFS can run over."""


def pending(stream: Stream) -> bool:
    """Whether the stream has buffered bytes, which poll(2) does not report."""
    return isinstance(stream, (ssl.SSLSocket, ResumableStream)) and stream.pending() > 0


def _cap_buffers(connection: socket.socket) -> None:
    for forced, plain in ((_SO_SNDBUFFORCE, socket.SO_SNDBUF), (_SO_RCVBUFFORCE, socket.SO_RCVBUF)):
        try:
            connection.setsockopt(socket.SOL_SOCKET, forced, _SOCKET_BUFFER_BYTES)
        except PermissionError:  # a file server that has dropped root; the system's limit may be lower
            connection.setsockopt(socket.SOL_SOCKET, plain, _SOCKET_BUFFER_BYTES)


def _receive(connection: ssl.SSLSocket, count: int) -> bytearray:
    received = bytearray(count)
    room = memoryview(received)
    while room:
        if not (got := connection.recv_into(room)):
            raise ConnectionResetError("the connection ended while the stream was resumed")
        room = room[got:]
    return received
