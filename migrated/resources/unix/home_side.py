"""Unix sockets in the home shim: those that the tree left behind, and those that it connects while away."""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Iterator
from contextlib import AbstractContextManager
from typing import ClassVar

from migrated.core.reasons.staying import Why
from migrated.linux.socket_options import Option, read_options
from migrated.relay.descriptor_channel import DescriptorChannel
from migrated.relay.home_end import socket_of
from migrated.relay.messages import Closed, DescriptorsFollow
from migrated.relay.socket_ends import SocketSink, attach_descriptors, enlarge_send_buffer
from migrated.resources.interface.errors import CannotMove
from migrated.resources.interface.file_server import FileServerPart
from migrated.resources.interface.home import Home, Session
from migrated.resources.interface.home_side import HomeSide, Move
from migrated.resources.interface.return_side import Return, ReturnSide
from migrated.resources.unix.connect_home import connect_for_body
from migrated.resources.unix.details import credentials_of, read_details
from migrated.resources.unix.home_sockets import HomeSockets
from migrated.resources.unix.messages import (
    ChannelOffered,
    ConnectionAccepted,
    ConnectRequest,
    PeerReply,
    PeerRequest,
    SocketDetails,
)
from migrated.resources.unix.return_side import ReturningUnix
from migrated.wire.messages import Message, Prepare


class HomeUnix(HomeSide):
    handles: ClassVar[tuple[type[Message], ...]] = (
        ConnectRequest,
        ConnectionAccepted,
        Closed,
        DescriptorsFollow,
        PeerRequest,
    )

    def __init__(self, home: Home) -> None:
        super().__init__(home)
        self._offers: dict[Session, tuple[DescriptorChannel, socket.socket]] = {}
        self._channels: dict[Session, DescriptorChannel] = {}
        """The offered channels that a guest shim has taken."""
        self._options: dict[int, list[Option]] = {}
        """By relay: the options that its socket had when the tree left."""
        self._early: list[ConnectRequest] | None = []
        """The requests of a body that runs before its move is complete; None afterwards."""
        self._sockets: HomeSockets  # from `holding` on: the user is known only once the tree is frozen

    @contextlib.contextmanager
    def holding(self) -> Iterator[None]:
        relays, user = self.home.relays, self.home.user
        self._sockets = HomeSockets(relays, (self.home.pid, user.uid, user.gid))
        for relay in relays.of("unix"):
            relay.is_shared = bool(relays.other_ends.get(relay.descriptor.key))
            with socket_of(relay.fd) as sock:
                self._options[relay.number] = read_options(sock)
        yield

    @contextlib.contextmanager
    def serving(self, session: Session) -> Iterator[FileServerPart | None]:
        yield None
        self._channels.pop(session, None)
        for end in self._offers.pop(session, ()):
            end.close()

    def describe(self, prepare: Prepare, move: Move) -> None:
        if move.dumped is None:
            details = read_details({pid: pid for pid in self.home.pids}, {})
            prepare.add(SocketDetails([one for one in details if one.fd not in self.home.tree.dormant]))
        else:
            prepare.add(move.dumped.section(SocketDetails))
        if move.target.is_local:
            ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
            for end in (ours, theirs):
                enlarge_send_buffer(end)
            self._offers[move.target] = DescriptorChannel(ours), theirs
            prepare.add(ChannelOffered((os.getpid(), theirs.fileno())))

    @contextlib.contextmanager
    def restoring(self, prepare: Prepare, move: Move) -> Iterator[None]:
        yield
        if any(isinstance(relay.sink, SocketSink) and relay.sink.has_descriptors for relay in self.home.relays.relays):
            raise CannotMove(self.home.pid, [Why.SENT_DESCRIPTOR_IN_FLIGHT()])
        if (offer := self._offers.get(move.target)) is not None and offer[0].receive() is not None:
            self._channels[move.target] = offer[0]

    @contextlib.contextmanager
    def switching(self, session: Session, move: Move | None) -> Iterator[None]:
        self._sockets.attach(self._channels.get(session))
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
            case DescriptorsFollow() if session in self._channels:
                relay = self.home.relays.find(message.relay)
                attach_descriptors(self._channels[session], relay.sink if relay is not None else None)

    def returning(self, back: Return) -> AbstractContextManager[ReturnSide]:
        side = ReturningUnix(self.home, back, self._options)
        back.reasons += side.reasons()
        return contextlib.closing(side)
