"""The sockets that a placed job inherits.  Only a connected unix socket is relayed; any other keeps it home."""

import contextlib
import socket
from collections.abc import Iterator

from migrated.probe.fds import Descriptor
from migrated.probe.sockets.state import copy_socket
from migrated.relay.messages import Broken, Closed, Data, EndOfInput
from migrated.resources.interface.home import Session
from migrated.resources.interface.home_side import Move
from migrated.resources.interface.placed_home import PlacerSide, refusal_of
from migrated.resources.unix.check import UnixCheck
from migrated.resources.unix.connect_home import connect_for_body
from migrated.resources.unix.home_side import HomeUnix
from migrated.resources.unix.messages import ConnectReply, ConnectRequest
from migrated.wire.messages import Message, Prepare
from migrated.wire.relay_spec import FIRST_NEW


class PlacerUnix(PlacerSide, HomeUnix):
    def classify(self, descriptors: list[Descriptor]) -> list[Descriptor]:
        pid = self.home.pid
        if not (sockets := [entry for entry in descriptors if entry.kind == "socket"]):
            return descriptors
        for entry in sockets:
            if not _is_connection(pid, entry.fd):
                raise refusal_of(entry, "a socket other than a unix connection")
        check = UnixCheck({pid})
        descriptors = check.classify({pid: descriptors})[pid]
        for entry in descriptors:
            if entry.kind == "socket" or (entry.kind == "unix" and check.descriptor_reasons(pid, entry)):
                raise refusal_of(entry, "a socket that cannot be relayed")
        self.placement.needs_other_ends = True
        return descriptors

    def describe(self, prepare: Prepare, move: Move) -> None:
        """The relays say all that the host needs."""

    @contextlib.contextmanager
    def switching(self, session: Session, move: Move | None) -> Iterator[None]:
        self._sockets.attach()
        yield

    def resume(self) -> None:
        """It has no listener, and its requests need no deputy."""

    def handle(self, message: Message, session: Session) -> None:
        if isinstance(message, ConnectRequest):
            connect_for_body(self.home, self._sockets, message, has_deputies=False)
        else:
            super().handle(message, session)

    def can_take_back(self, message: Message) -> bool:
        return _is_of_lookup(message)

    def can_supply_again(self, message: Message) -> bool:
        return _is_of_lookup(message)


def _is_of_lookup(message: Message) -> bool:
    """The only relays that a placed job adds lead to name services."""
    kinds = ConnectRequest, ConnectReply, Data, EndOfInput, Broken, Closed
    return isinstance(message, kinds) and message.relay >= FIRST_NEW


def _is_connection(pid: int, fd: int) -> bool:
    with contextlib.suppress(OSError), copy_socket(pid, fd) as sock:  # it is not connected
        sock.getpeername()
        return sock.family == socket.AF_UNIX and sock.type != socket.SOCK_DGRAM
    return False
