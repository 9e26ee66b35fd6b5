"""The ends of a relay that carries a unix socket, at home and at the guest.

A stream is carried as bytes.  Datagrams and packets keep their boundaries: each travels as a frame, its length in
front, also where several are kept in one string of bytes.  Never changes the flags of a socket, which others may share.
At home a socket is only shut down when the body has done so; one that the body has closed may be in use by others.
Descriptors cannot be passed through a relay.  When a process at home does so, the one away is called home, where it
takes them itself; where that is not possible, the connection ends for both sides.  When it passes one itself, the call
is refused: see `refuse_descriptors`.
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
_ROOM_BYTES = 16 << 20


class SocketSource(Source):
    """Reads a unix socket.  Owns `sock`; `is_gone` tells whether the process at its other end has closed that.

    `call_home`: called when descriptors wait to be read, which stay there, as does what comes after them.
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

    def tell_gone(self) -> bool:
        """Whether the other end is closed; says so if it is."""
        is_gone = self.fd >= 0 and self._is_gone()
        if is_gone:
            self._post(Closed(relay=self.relay))
        return is_gone

    def hang_up(self) -> None:
        """Nobody reads any more what comes from here: whoever writes is to know."""
        if self.fd >= 0:
            _shut(self._sock, socket.SHUT_RD)
        self.close()

    def close(self) -> None:
        """Stop and close our descriptor."""
        super().close()
        self._sock.detach()

    def call_no_more(self) -> None:
        """The process cannot come for the descriptors."""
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
        if self.tell_gone():
            return
        self._post(EndOfInput(relay=self.relay))
        if polled(self._sock, select.POLLRDHUP) & select.POLLHUP:
            self._post(Broken(relay=self.relay))


class SocketSink(Sink):
    """Writes to a unix socket.  Owns `sock`; `is_gone` as for SocketSource.

    `sender`: process, user and group that have said it, for whoever asks that (SO_PASSCRED): it must never be root's
    word when it is not.
    """

    def __init__(
        self, relay: int, sock: socket.socket, post: Post, is_gone: Callable[[], bool], sender: tuple[int, int, int]
    ) -> None:
        self._sock = sock
        self._is_gone = is_gone
        self._is_left = False
        self._sender = [(socket.SOL_SOCKET, socket.SCM_CREDENTIALS, struct.pack("3i", *sender))]
        super().__init__(relay, sock.fileno(), post)

    def leave(self) -> None:
        """Close our descriptor when everything is written, and nothing else."""
        self._is_left = True
        self.end()

    def close(self) -> None:
        """Forget what is queued and close our descriptor."""
        super().close()
        self._sock.detach()

    def _tell_broken(self) -> None:
        self._post(Closed(relay=self.relay) if self._is_gone() else Broken(relay=self.relay))

    def _write(self, data: bytes) -> int:
        if self._sock.type == socket.SOCK_STREAM:
            return self._sock.sendmsg([data], self._sender, socket.MSG_DONTWAIT)
        packet, size = first_packet(data)
        try:
            self._send(packet)
        except OSError as error:
            if error.errno != errno.EMSGSIZE:
                raise  # else it is lost, and the next one is not
        return size

    def _send(self, packet: bytes) -> None:
        self._sock.sendmsg([packet], self._sender, socket.MSG_DONTWAIT)

    def _finish_if_done(self) -> None:
        if self._end_wanted and not self._buffer:
            if self.fd >= 0 and not self._is_left:
                _shut(self._sock, socket.SHUT_WR)
            self.close()


class DescriptorsPassed(Exception):
    """Somebody has passed descriptors.  Unless this was a look, they are closed, and what came with them is lost."""


def first_packet(frames: bytes) -> tuple[bytes, int]:
    """The first of several packets, and how many bytes its frame has."""
    end = _LENGTH.size + int(_LENGTH.unpack_from(frames)[0])
    return frames[_LENGTH.size : end], end


def read_socket(
    sock: socket.socket, flags: int = 0, most_bytes: int = _READ_BYTES, *, with_sender: bool = False
) -> bytes:
    """What can be read at once, of packets and datagrams one, framed; nothing at the end.  Raises BlockingIOError.

    `with_sender`: in front of a datagram stands the name of its sender, and its length before that in one byte.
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
    """Everything that waits in the socket, framed as by `read_socket`.

    It stays there, since into a socket that has heard the end nothing can be put back.  Datagrams, which know no end,
    are taken unless it is to `keep` them: the kernel shows an empty one only once.  Raises DescriptorsPassed for these.
    """
    parts = []
    is_looking = keep or sock.type != socket.SOCK_DGRAM
    sock.setsockopt(socket.SOL_SOCKET, PEEK_OFFSET, 0 if is_looking else -1)
    try:
        while part := read_socket(sock, socket.MSG_PEEK if is_looking else 0, with_sender=with_sender):
            parts.append(part)
    except BlockingIOError:
        pass
    finally:
        sock.setsockopt(socket.SOL_SOCKET, PEEK_OFFSET, -1)
    return b"".join(parts)


def room_to_send(sock: socket.socket) -> None:
    """Let it send whatever another one could."""
    with contextlib.suppress(PermissionError):
        sock.setsockopt(socket.SOL_SOCKET, _SEND_BYTES_FORCED, _ROOM_BYTES)


def refuse_descriptors(sock: socket.socket) -> None:
    """Who passes descriptors to this socket, or to one that it accepts, gets EPERM and has sent nothing.

    Linux before 6.16 cannot do that: there the connection ends when they are read.
    """
    if kernel_features.has(kernel_features.Feature.SOCKET_PASSRIGHTS):
        sock.setsockopt(socket.SOL_SOCKET, kernel_features.SO_PASSRIGHTS, 0)


def _has_descriptors(sock: socket.socket) -> bool:
    """Whether the next read would come upon descriptors."""
    try:
        told = sock.recvmsg(_READ_BYTES, 0, socket.MSG_PEEK | socket.MSG_DONTWAIT)[2]
    except OSError:
        return False
    return bool(told & socket.MSG_CTRUNC)


def _receive(sock: socket.socket, count: int, flags: int) -> tuple[bytes, bytes]:
    """What it says, and the name of who says it, which only datagrams tell."""
    data, _, told, sender = sock.recvmsg(count, 0, flags)
    if told & socket.MSG_CTRUNC and (sock.type == socket.SOCK_DGRAM or not flags & socket.MSG_PEEK):
        raise DescriptorsPassed
    return data, os.fsencode(sender or b"")


def _shut(sock: socket.socket, how: int) -> None:
    try:
        sock.shutdown(how)
    except OSError:
        pass  # its peer is gone
