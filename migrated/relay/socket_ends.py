"""Relay ends for unix sockets, used at home and on the host.

A stream is relayed as bytes.  Datagrams and packets keep their boundaries: each is one length-prefixed frame.  The
flags of a socket are never changed, since other processes may share it.  For the same reason a socket at home is shut
down only if the body has called shutdown(2), not if it has closed it.

Descriptors cannot be passed through a relay.  If a process at home passes some, the body is recalled and receives them
at home; if it cannot be recalled, the connection ends for both sides.  If the body passes some, its call fails: see
`refuse_descriptors`.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import select
import socket
import struct
import termios
from collections.abc import Callable

from migrated.linux import kernel_features
from migrated.probe.socket_peek import PACKET_BYTES, PEEK_OFFSET
from migrated.probe.socket_state import polled
from migrated.relay.ends import Post, Sink, Source
from migrated.relay.messages import Broken, Closed, EndOfInput

_READ_BYTES = 64 << 10
_LENGTH = struct.Struct("=I")
_SEND_BYTES_FORCED = 32  # SO_SNDBUFFORCE
_SEND_BUFFER_BYTES = 16 << 20


class SocketSource(Source):
    """Reads a unix socket.  Owns `sock`; `is_gone` returns whether the peer has closed its end.

    `call_home` is called when passed descriptors are next in the queue.  They and all later data stay unread.
    """

    def __init__(
        self,
        relay: int,
        sock: socket.socket,
        post: Post,
        is_gone: Callable[[], bool],
        *,
        paused: bool = False,
        call_home: Callable[[], None] | None = None,
    ) -> None:
        self._sock = sock
        self._is_gone = is_gone
        self._call_home = call_home
        super().__init__(relay, sock.fileno(), post, paused=paused)

    def report_if_closed(self) -> bool:
        """If the peer has closed its end, send Closed and return True."""
        is_gone = self.fd >= 0 and self._is_gone()
        if is_gone:
            self._post(Closed(relay=self.relay))
        return is_gone

    def hang_up(self) -> None:
        """The destination has no reader left: shut the socket down for reading, so that writers get an error."""
        if self.fd >= 0:
            _shut(self._sock, socket.SHUT_RD)
        self.close()

    def close(self) -> None:
        """Stop and close our descriptor."""
        super().close()
        self._sock.detach()

    def disable_recall(self) -> None:
        """Request no more recalls after a failed one.  A message that passes descriptors now ends the connection."""
        self._call_home = None

    def _read(self) -> bytes:
        if self._call_home is not None and _has_descriptors(self._sock):
            self.pause()
            self._call_home()
            raise BlockingIOError
        try:
            return self._receive()
        except DescriptorsPassed:
            _shut(self._sock, socket.SHUT_RDWR)
            return b""

    def _receive(self) -> bytes:
        return read_socket(self._sock)

    def _at_end(self) -> None:
        self.ended = True
        if self.report_if_closed():
            return
        self._post(EndOfInput(relay=self.relay))
        if polled(self._sock, select.POLLRDHUP) & select.POLLHUP:
            self._post(Broken(relay=self.relay))


class SocketSink(Sink):
    """Writes to a unix socket.  Owns `sock`; `is_gone` is as for SocketSource.

    `sender`: the PID, user and group that a receiver with SO_PASSCRED sees.  Data from a user must never appear to come
    from root.
    """

    def __init__(
        self, relay: int, sock: socket.socket, post: Post, is_gone: Callable[[], bool], sender: tuple[int, int, int]
    ) -> None:
        self._sock = sock
        self._is_gone = is_gone
        self._skips_shutdown = False
        self._sender = [(socket.SOL_SOCKET, socket.SCM_CREDENTIALS, struct.pack("3i", *sender))]
        super().__init__(relay, sock.fileno(), post)

    def leave(self) -> None:
        """Close the descriptor once everything is written, without shutting the socket down."""
        self._skips_shutdown = True
        self.end()

    def close(self) -> None:
        """Forget what is queued and close our descriptor."""
        super().close()
        self._sock.detach()

    def _report_broken(self) -> None:
        self._post(Closed(relay=self.relay) if self._is_gone() else Broken(relay=self.relay))

    def _write(self, data: bytes) -> int:
        if self._sock.type == socket.SOCK_STREAM:
            return self._sock.sendmsg([data], self._sender, socket.MSG_DONTWAIT)
        packet, size = first_packet(data)
        try:
            self._send(packet)
        except OSError as error:
            if error.errno != errno.EMSGSIZE:
                raise  # an oversized packet is dropped, and the next one is sent
        return size

    def _send(self, packet: bytes) -> None:
        self._sock.sendmsg([packet], self._sender, socket.MSG_DONTWAIT)

    def _finish_if_done(self) -> None:
        if self._end_wanted and not self._buffer:
            if self.fd >= 0 and not self._skips_shutdown:
                _shut(self._sock, socket.SHUT_WR)
            self.close()


class DescriptorsPassed(Exception):
    """A message carried descriptors.  Unless it was only peeked at, they are closed and its data is lost."""


def first_packet(frames: bytes) -> tuple[bytes, int]:
    """The first of several packets, and how many bytes its frame has."""
    end = _LENGTH.size + int(_LENGTH.unpack_from(frames)[0])
    return frames[_LENGTH.size : end], end


def read_socket(
    sock: socket.socket, flags: int = 0, most_bytes: int = _READ_BYTES, *, with_sender: bool = False
) -> bytes:
    """Read the available bytes of a stream, or one framed packet; b"" at end of file.  Raises BlockingIOError.

    With `with_sender`, a datagram is preceded by one length byte and the name of its sender.
    """
    flags |= socket.MSG_DONTWAIT
    try:
        if sock.type == socket.SOCK_STREAM:
            return _receive(sock, most_bytes, flags)[0]
        (waiting,) = struct.unpack("i", fcntl.ioctl(sock, termios.FIONREAD, b"\0" * 4))
        packet, sender = _receive(sock, PACKET_BYTES if flags & socket.MSG_PEEK else max(waiting, 1), flags)
    except ConnectionError as error:  # its peer has gone without reading all
        if sock.type == socket.SOCK_DGRAM:
            raise BlockingIOError from error  # others may still write
        return b""
    if not packet and sock.type == socket.SOCK_SEQPACKET and polled(sock, select.POLLRDHUP) & select.POLLRDHUP:
        return b""
    if with_sender:
        packet = bytes([len(sender)]) + sender + packet
    return _LENGTH.pack(len(packet)) + packet


def unread_in(sock: socket.socket, *, with_sender: bool = False, keep: bool = False) -> bytes:
    """All unread data of the socket, framed as by `read_socket`.

    The data is only peeked at, because nothing can be put back into a socket that has been shut down.  Datagrams are
    consumed unless `keep` is set, since the kernel lets an empty one be peeked at only once.  Raises DescriptorsPassed
    if a datagram carries descriptors.
    """
    parts = []
    is_peeking = keep or sock.type != socket.SOCK_DGRAM
    sock.setsockopt(socket.SOL_SOCKET, PEEK_OFFSET, 0 if is_peeking else -1)
    try:
        while part := read_socket(sock, socket.MSG_PEEK if is_peeking else 0, with_sender=with_sender):
            parts.append(part)
    except BlockingIOError:
        pass
    finally:
        sock.setsockopt(socket.SOL_SOCKET, PEEK_OFFSET, -1)
    return b"".join(parts)


def enlarge_send_buffer(sock: socket.socket) -> None:
    """Enlarge the send buffer, so that the socket can forward whatever another socket could send."""
    with contextlib.suppress(PermissionError):
        sock.setsockopt(socket.SOL_SOCKET, _SEND_BYTES_FORCED, _SEND_BUFFER_BYTES)


def refuse_descriptors(sock: socket.socket) -> None:
    """Make passing descriptors to this socket, or to one that it accepts, fail with EPERM.

    Linux before 6.16 cannot do that: there the connection ends when the descriptors are read.
    """
    if kernel_features.has(kernel_features.Feature.SOCKET_PASSRIGHTS):
        sock.setsockopt(socket.SOL_SOCKET, kernel_features.SO_PASSRIGHTS, 0)


def _has_descriptors(sock: socket.socket) -> bool:
    """Whether the next read would return passed descriptors."""
    try:
        received_flags = sock.recvmsg(_READ_BYTES, 0, socket.MSG_PEEK | socket.MSG_DONTWAIT)[2]
    except OSError:
        return False
    return bool(received_flags & socket.MSG_CTRUNC)


def _receive(sock: socket.socket, count: int, flags: int) -> tuple[bytes, bytes]:
    """Receive data and, for a datagram, the name of its sender."""
    data, _, received_flags, sender = sock.recvmsg(count, 0, flags)
    if received_flags & socket.MSG_CTRUNC and (sock.type == socket.SOCK_DGRAM or not flags & socket.MSG_PEEK):
        raise DescriptorsPassed
    return data, os.fsencode(sender or b"")


def _shut(sock: socket.socket, how: int) -> None:
    try:
        sock.shutdown(how)
    except OSError:
        pass  # its peer is gone
