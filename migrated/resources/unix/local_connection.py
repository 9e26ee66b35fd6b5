"""A socket that a body at its home node has connected there itself, when it is to leave.

A stream is simply handed over, and so is a socket to which anybody may send datagrams.  CRIU cannot dump a datagram
socket whose peer is in another network namespace, so that one is parted from its peer until the body goes on here, and
a new one is connected in its place.
"""

from __future__ import annotations

import fcntl
import os
import socket
import termios

from migrated.linux.credentials import Credentials, acting_as
from migrated.linux.queues import disconnect_socket
from migrated.probe.socket_state import copy_socket
from migrated.relay.datagram_ends import name_if_addressed


class OuterSocket:
    """`copy` is what home is to carry; `parted` the body's own socket, if it had to be parted from its peer."""

    def __init__(self, copy: socket.socket, parted: socket.socket | None = None, peer: str = "") -> None:
        self.copy = copy
        self._parted = parted
        self._peer = peer

    @classmethod
    def take(cls, pid: int, fd: int) -> OuterSocket | None:
        """The socket that `pid` has at `fd`; None when it must stay what it is."""
        try:
            own = copy_socket(pid, fd)
        except OSError:
            return None
        if own.type != socket.SOCK_DGRAM or name_if_addressed(own.fileno()):
            return cls(own)
        try:
            peer = own.getpeername()
            if not isinstance(peer, str) or not peer.startswith("/") or _has_unread(own):
                own.close()
                return None
            new = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
            owner = os.stat(f"/proc/{pid}")
            with acting_as(Credentials(owner.st_uid, owner.st_gid)):
                new.connect(peer)
        except OSError:
            own.close()
            return None
        disconnect_socket(own)
        return cls(new, own, peer)

    def give_back(self) -> None:
        """The body keeps it."""
        if self._parted is not None:
            try:
                self._parted.connect(self._peer)
            except OSError:
                pass  # its peer has ended meanwhile, which it finds out itself
        self.close()

    def close(self) -> None:
        """Drop our descriptors."""
        self.copy.close()
        if self._parted is not None:
            self._parted.close()


def _has_unread(sock: socket.socket) -> bool:
    return fcntl.ioctl(sock, termios.FIONREAD, b"\0" * 4) != b"\0" * 4
