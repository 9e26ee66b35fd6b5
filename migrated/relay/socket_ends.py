"""Relay ends for unix sockets, used at home and on the host.

A stream is relayed as bytes.  Packets keep their boundaries: each is one length-prefixed frame.  The
flags of a socket are never changed, since other processes may share it.  For the same reason a socket at home is shut
down only if the body has called shutdown(2), not if it has closed it.

No relay carries passed descriptors: a process that is away is recalled before it sends or receives any.  If it cannot
be recalled to receive them, the connection ends for both sides.
"""

import contextlib
import errno
import fcntl
import select
import socket
import struct
import termios
from collections.abc import Callable

from migrated.linux import kernel_features
from migrated.linux.credentials import as_sender
from migrated.probe.sockets.peek import PACKET_BYTES, PEEK_OFFSET
from migrated.probe.sockets.state import polled
from migrated.relay.ends import Post, Sink, Source
from migrated.relay.messages import Broken, Closed, EndOfInput

_READ_BYTES = 64 << 10
_LENGTH = struct.Struct("=I")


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
        self.needs_home = False
        """Whether descriptors wait that cannot be forwarded."""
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
            shut_down(self._sock, socket.SHUT_RD)
        self.close()

    def close(self) -> None:
        """Stop and close our descriptor."""
        super().close()
        self._sock.detach()

    def _most_bytes(self) -> int:
        return _READ_BYTES

    def _read(self) -> bytes:
        count, has_descriptors = self._most_bytes(), False
        if self._call_home is not None:
            count, has_descriptors = _peek(self._sock, count)
        try:
            if has_descriptors and self._call_home is not None:
                self.pause()
                self.needs_home = True
                self._call_home()
                raise BlockingIOError
            return read_socket(self._sock, most_bytes=count)
        except DescriptorsPassed:
            shut_down(self._sock, socket.SHUT_RDWR)
            return b""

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
        self._sender = [as_sender(*sender)]
        super().__init__(relay, sock.fileno(), post)

    def leave(self) -> None:
        """Close the descriptor once everything is written, without a shutdown unless `end` has asked for one."""
        self._skips_shutdown |= not self._end_wanted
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
            self._sock.sendmsg([packet], self._sender, socket.MSG_DONTWAIT)
        except OSError as error:
            if error.errno != errno.EMSGSIZE:
                raise  # an oversized packet is dropped, and the next one is sent
        return size

    def _finish_if_done(self) -> None:
        if self._end_wanted and not self._buffer:
            if self.fd >= 0 and not self._skips_shutdown:
                shut_down(self._sock, socket.SHUT_WR)
            self.close()


class DescriptorsPassed(Exception):
    """A message carried descriptors.  Unless it was only peeked at, they are closed and its data is lost."""


def first_packet(frames: bytes) -> tuple[bytes, int]:
    """The first of several packets, and how many bytes its frame has."""
    end = _LENGTH.size + int(_LENGTH.unpack_from(frames)[0])
    return frames[_LENGTH.size : end], end


def read_socket(sock: socket.socket, flags: int = 0, most_bytes: int = _READ_BYTES) -> bytes:
    """Read the available bytes of a stream, or one framed packet; b"" at end of file.  Raises BlockingIOError.

    Passed descriptors raise DescriptorsPassed.
    """
    flags |= socket.MSG_DONTWAIT
    try:
        if sock.type == socket.SOCK_STREAM:
            return _receive(sock, most_bytes, flags)
        (waiting,) = struct.unpack("i", fcntl.ioctl(sock, termios.FIONREAD, b"\0" * 4))
        packet = _receive(sock, PACKET_BYTES if flags & socket.MSG_PEEK else max(waiting, 1), flags)
    except ConnectionError:  # its peer has gone without reading all
        return b""
    if not packet and polled(sock, select.POLLRDHUP) & select.POLLRDHUP:
        return b""
    return _LENGTH.pack(len(packet)) + packet


def unread_in(sock: socket.socket) -> bytes:
    """All unread data of the socket, framed as by `read_socket`.

    The data is only peeked at, because nothing can be put back into a socket that has been shut down.
    """
    parts = []
    before = sock.getsockopt(socket.SOL_SOCKET, PEEK_OFFSET)
    sock.setsockopt(socket.SOL_SOCKET, PEEK_OFFSET, 0)
    try:
        while part := read_socket(sock, socket.MSG_PEEK):
            parts.append(part)
    except BlockingIOError:
        pass
    finally:
        sock.setsockopt(socket.SOL_SOCKET, PEEK_OFFSET, before)
    return b"".join(parts)


def refuse_descriptors(sock: socket.socket) -> None:
    """Make passing descriptors to this socket, or to one that it accepts, fail with EPERM.

    This is for a call that was not held for a recall.  Linux before 6.16 cannot do that: there the connection ends when
    the descriptors are read.
    """
    if kernel_features.has(kernel_features.Feature.SOCKET_PASSRIGHTS):
        sock.setsockopt(socket.SOL_SOCKET, kernel_features.SO_PASSRIGHTS, 0)


def _peek(sock: socket.socket, count: int) -> tuple[int, bool]:
    """How many of `count` bytes to read, and whether descriptors are queued.  Raises BlockingIOError.

    A longer read could take descriptors that have arrived since.
    """
    try:
        data, _, received_flags, _ = sock.recvmsg(count, 0, socket.MSG_PEEK | socket.MSG_DONTWAIT)
    except ConnectionError:  # the peer has gone
        return count, False
    return len(data) or count, bool(received_flags & socket.MSG_CTRUNC)


def _receive(sock: socket.socket, count: int, flags: int) -> bytes:
    data, _, received_flags, _ = sock.recvmsg(count, 0, flags)
    if received_flags & socket.MSG_CTRUNC and not flags & socket.MSG_PEEK:
        raise DescriptorsPassed
    return data


def shut_down(sock: socket.socket, how: int) -> None:
    """Like shutdown(2), but no error if the peer is gone."""
    with contextlib.suppress(OSError):
        sock.shutdown(how)
