"""The ends of a relay for datagrams that are sent to a name, and come with the name of their sender.

So it is at a unix socket that has a name and is not connected.  Whoever reads one answers by that name, and so each
datagram is sent on from a socket that has it.  How a name is written down with a datagram: see `socket_ends`.
"""

from __future__ import annotations

import asyncio
import errno
import fcntl
import os
import socket
from collections.abc import Callable

from migrated.probe.unix_diag import OPEN_FILE
from migrated.relay.ends import Post
from migrated.relay.read_on_demand import SharedSocketSource
from migrated.relay.socket_ends import SocketSink, SocketSource, read_socket

_FIRST_PAUSE_S, _LONGEST_PAUSE_S = 0.0005, 0.05
_SENT_AND_LOST = {errno.EMSGSIZE, errno.EPERM, errno.EACCES}
_NOT_ITS_PEER = errno.EPERM

Named = Callable[[bytes], socket.socket | None]
"""Finds a socket of this name, which its caller closes; None: there is none."""


class AddressedSource(SocketSource):
    """Reads datagrams with the names of their senders."""

    def _receive(self) -> bytes:
        return read_socket(self._sock, with_sender=True)


class SharedAddressedSource(SharedSocketSource):
    """The same where others at home read, too."""

    def _receive(self) -> bytes:
        self._take_wanted()
        return read_socket(self._sock, with_sender=True)


class AddressedSink(SocketSink):
    """Sends each datagram to `address`, from a socket with its sender's name if `named` finds one, else from `sock`.

    Owns `sock`, and `address` when that is a descriptor of the file behind a name.  `peer`: finds the socket with which
    the one at `address` has been connected since, as it hears nobody else; its caller closes it.  A datagram that is
    not taken is lost, as it is too late to tell its sender.
    """

    def __init__(
        self,
        relay: int,
        sock: socket.socket,
        post: Post,
        is_gone: Callable[[], bool],
        sender: tuple[int, int, int],
        address: int | bytes,
        named: Named,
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

    def _send(self, packet: bytes) -> None:
        name, datagram = split_sender(packet)
        sock = self._named(name) if name else None
        try:
            self._send_from(sock or self._sock, datagram)
        except OSError as error:
            if error.errno == _NOT_ITS_PEER and (peer := self._peer()) is not None:
                with peer:
                    self._send_from(peer, datagram)
            elif error.errno not in _SENT_AND_LOST:
                raise
        finally:
            if sock is not None:
                sock.close()
        self._pause_s = _FIRST_PAUSE_S

    def _send_from(self, sock: socket.socket, datagram: bytes) -> None:
        sock.sendmsg([datagram], self._sender, socket.MSG_DONTWAIT, reach(self._address))

    def _watch(self, wanted: bool) -> None:
        """Try again soon: a socket that is not connected always looks writable."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if wanted:
            self._timer = self._loop.call_later(self._pause_s, self._writable)
            self._pause_s = min(2 * self._pause_s, _LONGEST_PAUSE_S)


def split_sender(packet: bytes) -> tuple[bytes, bytes]:
    """The name of its sender, b"" for none, and the datagram."""
    start = 1 + int.from_bytes(packet[:1], "big")
    return packet[1:start], packet[start:]


def address_of(sock: socket.socket) -> int | bytes:
    """Where a socket that has a name is found: that name if it is an abstract one, else a new descriptor of its file,
    which need not have the name any more.  Raises OSError.
    """
    name = os.fsencode(sock.getsockname())
    return name if name.startswith(b"\0") else fcntl.ioctl(sock, OPEN_FILE)


def reach(address: int | bytes) -> str | bytes:
    """What sendto(2) takes for it."""
    return f"/proc/self/fd/{address}" if isinstance(address, int) else address


def name_if_addressed(fd: int) -> bytes:
    """The name of a datagram socket that is not connected, so that anybody may send there; b"" for any other."""
    with socket.socket(fileno=os.dup(fd)) as sock:
        if sock.type != socket.SOCK_DGRAM:
            return b""
        try:
            sock.getpeername()
        except OSError:
            return os.fsencode(sock.getsockname())
    return b""
