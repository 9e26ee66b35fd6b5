"""Relay ends for named, unconnected unix datagram sockets.

A reader replies to the sender's address, so each datagram is forwarded from a socket that has its sender's name.
`socket_ends.read_socket` describes how that name is encoded.
"""

from __future__ import annotations

import asyncio
import errno
import fcntl
import os
import socket
from collections.abc import Callable

from migrated.probe.sockets.unix_diag import OPEN_FILE
from migrated.relay.descriptor_channel import Ancillary
from migrated.relay.ends import Post
from migrated.relay.read_on_demand import SharedSocketSource
from migrated.relay.socket_ends import SocketSink, SocketSource

_FIRST_PAUSE_S, _LONGEST_PAUSE_S = 0.0005, 0.05
_SENT_AND_LOST = {errno.EMSGSIZE, errno.EPERM, errno.EACCES}
_NOT_ITS_PEER = errno.EPERM

SocketLookup = Callable[[bytes], socket.socket | None]
"""Returns a socket with this name, which the caller must close, or None."""


class AddressedSource(SocketSource):
    """Reads datagrams with the names of their senders."""

    _with_sender = True


class SharedAddressedSource(SharedSocketSource):
    """An AddressedSource for a socket that other processes at home also read."""

    _with_sender = True


class AddressedSink(SocketSink):
    """Sends each datagram to `address`, from a socket with the name of its original sender if there is one.

    `named` finds that socket; otherwise `sock` is used.  A destination that has since been connected accepts datagrams
    only from its peer: `peer` returns that socket, and the sink closes it after use.  A refused datagram is lost,
    because it is too late to tell its sender.  Owns `sock`, and `address` if that is a descriptor of a socket file.
    """

    def __init__(
        self,
        relay: int,
        sock: socket.socket,
        post: Post,
        is_gone: Callable[[], bool],
        sender: tuple[int, int, int],
        address: int | bytes,
        named: SocketLookup,
        peer: Callable[[], socket.socket | None] = lambda: None,
    ) -> None:
        self._address = address
        self._peer = peer
        self._named = named
        self._pause_s = _FIRST_PAUSE_S
        self._timer: asyncio.TimerHandle | None = None
        super().__init__(relay, sock, post, is_gone, sender)

    def close(self) -> None:
        """Forget what is queued and close our descriptors."""
        if self.fd >= 0 and isinstance(self._address, int):
            os.close(self._address)
        super().close()

    def _send(self, packet: bytes, ancillary: Ancillary) -> None:
        name, datagram = split_sender(packet)
        sock = self._named(name) if name else None
        try:
            self._send_from(sock or self._sock, datagram, ancillary)
        except OSError as error:
            if error.errno == _NOT_ITS_PEER and (peer := self._peer()) is not None:
                with peer:
                    self._send_from(peer, datagram, ancillary)
            elif error.errno not in _SENT_AND_LOST:
                raise
        finally:
            if sock is not None:
                sock.close()
        self._pause_s = _FIRST_PAUSE_S

    def _send_from(self, sock: socket.socket, datagram: bytes, ancillary: Ancillary) -> None:
        sock.sendmsg([datagram], ancillary, socket.MSG_DONTWAIT, sendto_address(self._address))

    def _watch(self, wanted: bool) -> None:
        """Retry on a timer, because an unconnected socket always polls as writable."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if wanted:
            self._timer = self._loop.call_later(self._pause_s, self._writable)
            self._pause_s = min(2 * self._pause_s, _LONGEST_PAUSE_S)


def split_sender(packet: bytes) -> tuple[bytes, bytes]:
    """Split a packet into the sender's name (b"" if it has none) and the datagram."""
    start = 1 + int.from_bytes(packet[:1], "big")
    return packet[1:start], packet[start:]


def address_of(sock: socket.socket) -> int | bytes:
    """The address of a named socket: its abstract name, or a new descriptor of its file.

    The descriptor works even if the file has been renamed or deleted.  Raises OSError.
    """
    name = os.fsencode(sock.getsockname())
    return name if name.startswith(b"\0") else fcntl.ioctl(sock, OPEN_FILE)


def sendto_address(address: int | bytes) -> str | bytes:
    """The result of `address_of` in the form that sendto(2) takes."""
    return f"/proc/self/fd/{address}" if isinstance(address, int) else address


def name_if_addressed(fd: int) -> bytes:
    """The name of an unconnected datagram socket, to which any process may send; b"" for other sockets."""
    with socket.socket(fileno=os.dup(fd)) as sock:
        if sock.type != socket.SOCK_DGRAM:
            return b""
        try:
            sock.getpeername()
        except OSError:
            return os.fsencode(sock.getsockname())
    return b""
