"""Hands a socket that a local guest has connected or bound itself over to the home shim, for a move.

A stream socket or an unconnected, named datagram socket is simply copied.  CRIU cannot dump a datagram socket whose
peer is in another network namespace, so such a socket is disconnected, and home gets a new one with the same peer. If
the move fails, the body's socket is connected again.  A restore in place can take the socket itself, and does so if
it has a name or holds unread datagrams.
"""

from __future__ import annotations

import fcntl
import os
import socket
import termios

from migrated.linux.credentials import Credentials, acting_as
from migrated.linux.queues import disconnect_socket
from migrated.probe.sockets.state import copy_socket
from migrated.relay.datagram_ends import name_if_addressed


class ExternalSocket:
    """`copy` is the socket for home to relay; `disconnected` is the body's own, if it had to be disconnected."""

    def __init__(self, copy: socket.socket, disconnected: socket.socket | None = None, peer: str = "") -> None:
        self.copy = copy
        self._disconnected = disconnected
        self._peer = peer

    @classmethod
    def take(cls, pid: int, fd: int, *, is_dumped: bool) -> ExternalSocket | None:
        """Take the socket at descriptor `fd` of `pid`; None if it cannot be handed over."""
        try:
            own = copy_socket(pid, fd)
        except OSError:
            return None
        if own.type != socket.SOCK_DGRAM or name_if_addressed(own.fileno()) or not (is_dumped or _is_replaceable(own)):
            return cls(own)
        try:
            peer = own.getpeername()
            if not isinstance(peer, str) or not peer.startswith("/") or not _is_replaceable(own):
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
        """The move has failed: reconnect the body's socket."""
        if self._disconnected is not None:
            try:
                self._disconnected.connect(self._peer)
            except OSError:
                pass  # the peer has ended meanwhile, which the body will notice
        self.close()

    def close(self) -> None:
        """Drop our descriptors."""
        self.copy.close()
        if self._disconnected is not None:
            self._disconnected.close()


def _is_replaceable(sock: socket.socket) -> bool:
    return not sock.getsockname() and fcntl.ioctl(sock, termios.FIONREAD, b"\0" * 4) == b"\0" * 4
