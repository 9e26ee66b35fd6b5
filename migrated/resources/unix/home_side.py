"""Unix sockets in the home shim: those that the tree left behind, and those that it connects while away."""

import contextlib
from collections.abc import Iterator
from contextlib import AbstractContextManager
from typing import ClassVar

from migrated.linux.socket_options import Option, read_options
from migrated.relay.home_end import socket_of
from migrated.relay.messages import Closed
from migrated.resources.interface.home import Home, Session
from migrated.resources.interface.home_side import HomeSide, Move
from migrated.resources.interface.return_side import Return, ReturnSide
from migrated.resources.unix.connect_home import connect_for_body
from migrated.resources.unix.details import credentials_of, read_details
from migrated.resources.unix.home_sockets import HomeSockets
from migrated.resources.unix.messages import (
    ConnectionAccepted,
    ConnectRequest,
    PeerReply,
    PeerRequest,
    SocketDetails,
)
from migrated.resources.unix.original_pairs import SocketPair, original_pairs
from migrated.resources.unix.return_side import ReturningUnix
from migrated.wire.messages import Message, Prepare


class HomeUnix(HomeSide):
    handles: ClassVar[tuple[type[Message], ...]] = (
        ConnectRequest,
        ConnectionAccepted,
        Closed,
        PeerRequest,
    )

    def __init__(self, home: Home) -> None:
        super().__init__(home)
        self._options: dict[int, list[Option]] = {}
        """By relay: the options that its socket had when the tree left."""
        self._early: list[ConnectRequest] | None = []
        """The requests of a body that runs before its move is complete; None afterwards."""
        self._originals: list[SocketPair] = []
        self._copies = contextlib.ExitStack()
        self._sockets: HomeSockets  # from `holding` on: the user is known only once the tree is frozen

    @contextlib.contextmanager
    def holding(self) -> Iterator[None]:
        relays, user = self.home.relays, self.home.user
        self._sockets = HomeSockets(relays, (self.home.pid, user.uid, user.gid))
        for relay in relays.of("unix"):
            relay.is_shared = bool(relays.other_ends.get(relay.descriptor.key))
            with socket_of(relay.fd) as sock:
                self._options[relay.number] = read_options(sock)
        with self._copies:
            yield

    def describe(self, prepare: Prepare, move: Move) -> None:
        if move.dumped is None:
            details = read_details({pid: pid for pid in self.home.pids}, {})
            prepare.add(SocketDetails([one for one in details if one.fd not in self.home.tree.dormant]))
            self._originals = list(original_pairs(self.home.tree, self._copies))
        else:
            prepare.add(move.dumped.section(SocketDetails))

    @contextlib.contextmanager
    def switching(self, session: Session, move: Move | None) -> Iterator[None]:
        self._sockets.attach()
        self._early = []
        yield

    def resume(self) -> None:
        early, self._early = self._early, None
        for request in early or ():
            connect_for_body(self.home, self._sockets, request, has_deputies=True)
        self._sockets.announce_waiting()

    def handle(self, message: Message, session: Session) -> None:
        match message:
            case ConnectionAccepted() | Closed():
                self._sockets.handle(message)
            case ConnectRequest() if self._early is not None:
                self._early.append(message)
            case ConnectRequest():
                connect_for_body(self.home, self._sockets, message, has_deputies=True)
            case PeerRequest(relay=number):
                reply = PeerReply(number, None)
                if (relay := self.home.relays.find(number)) is not None and relay.is_socket and relay.fd >= 0:
                    with socket_of(relay.fd) as sock:
                        reply.peer = credentials_of(sock)
                session.link.post(reply)

    def returning(self, back: Return) -> AbstractContextManager[ReturnSide]:
        side = ReturningUnix(self.home, back, self._options, self._originals)
        back.reasons += side.reasons()
        return contextlib.closing(side)
