"""Gives a returning placed job new TCP sockets for those that it has created on its host.  None has been used there."""

import contextlib
import os
import socket
from contextlib import AbstractContextManager

from migrated.core.ip_packets import TCP
from migrated.linux.credentials import Credentials, acting_as
from migrated.linux.socket_options import set_options
from migrated.ptrace.process_state import OpenFile
from migrated.relay.messages import SocketOptions
from migrated.resources.inet.messages import IdleSockets
from migrated.resources.interface.home import Home
from migrated.resources.interface.placed_home import PlacerSide
from migrated.resources.interface.return_side import ProcessReturn, Return, ReturnSide


class PlacerInet(PlacerSide):
    def returning(self, back: Return) -> AbstractContextManager[ReturnSide]:
        owner = self.placement.order.program.owner
        return contextlib.closing(UnusedSockets(self.home, back, Credentials(owner.uid, owner.gid, owner.groups)))


class UnusedSockets(ReturnSide):
    def __init__(self, home: Home, back: Return, user: Credentials) -> None:
        super().__init__(home, back)
        self._user = user
        self._made = contextlib.ExitStack()

    def replacement(self, process: ProcessReturn, file: OpenFile) -> int | None:
        idle = self.back.captured.section(IdleSockets).sockets.get(file.link)
        if idle is None or idle.protocol != TCP or idle.local[1]:
            return None
        with acting_as(self._user):
            sock = self._made.enter_context(socket.socket(idle.family, socket.SOCK_STREAM))
        set_options(sock, self.back.captured.section(SocketOptions).options.get(file.link, []))
        os.set_blocking(sock.fileno(), not file.flags & os.O_NONBLOCK)
        return sock.fileno()

    def let_go(self) -> None:
        self.close()

    def close(self) -> None:
        """Close the placer's descriptors.  Idempotent."""
        self._made.close()
