"""Unix sockets in the home shim: those that the tree left behind, and those that it connects or binds while away."""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Iterator
from contextlib import AbstractContextManager
from typing import ClassVar

from migrated.core.reasons.staying import Why
from migrated.linux.socket_options import Option, read_options
from migrated.probe.sockets.state import copy_socket
from migrated.probe.sockets.unix_diag import bind_location, unix_sockets
from migrated.relay.descriptor_channel import DescriptorChannel
from migrated.relay.home_end import listens, socket_of
from migrated.relay.messages import Closed, DescriptorsFollow
from migrated.relay.socket_ends import SocketSink, attach_descriptors, enlarge_send_buffer
from migrated.resources.interface.errors import CannotMove
from migrated.resources.interface.file_server import FileServerPart
from migrated.resources.interface.home import Home, Session
from migrated.resources.interface.home_side import HomeSide, Move
from migrated.resources.interface.return_side import GracePeriod, Return, ReturnSide
from migrated.resources.unix.connect_home import HomeProxies
from migrated.resources.unix.details import credentials_of, read_details
from migrated.resources.unix.home_sockets import HomeSockets
from migrated.resources.unix.messages import (
    AbstractNameConnected,
    BindRequest,
    ChannelOffered,
    ConnectionAccepted,
    Listening,
    LocalPeerFound,
    LocalSocketFound,
    OwnListenerConnected,
    PeerReply,
    PeerRequest,
    ProxyConnected,
    ProxyCreated,
    SocketDetails,
)
from migrated.resources.unix.return_side import ReturningUnix
from migrated.wire.messages import Message, Prepare


class HomeUnix(HomeSide):
    handles: ClassVar[tuple[type[Message], ...]] = (
        AbstractNameConnected,
        OwnListenerConnected,
        ConnectionAccepted,
        Closed,
        ProxyCreated,
        ProxyConnected,
        Listening,
        BindRequest,
        LocalPeerFound,
        LocalSocketFound,
        DescriptorsFollow,
        PeerRequest,
    )

    def __init__(self, home: Home) -> None:
        super().__init__(home)
        self._proxies: dict[Session, HomeProxies] = {}
        self._offers: dict[Session, tuple[DescriptorChannel, socket.socket]] = {}
        self._channels: dict[Session, DescriptorChannel] = {}
        """The offered channels that a guest shim has taken."""
        self._options: dict[int, list[Option]] = {}
        """By relay: the options that its socket had when the tree left."""
        self._reading = GracePeriod()
        self._attached: HomeProxies | None = None
        self._sockets: HomeSockets  # from `holding` on: the user is known only once the tree is frozen

    @contextlib.contextmanager
    def holding(self) -> Iterator[None]:
        relays, user = self.home.relays, self.home.user
        self._sockets = HomeSockets(relays, (self.home.pid, user.uid, user.gid))
        for relay in relays.of("unix"):
            relay.is_shared = bool(relays.other_ends.get(relay.descriptor.key))
            with socket_of(relay.fd) as sock:
                self._options[relay.number] = read_options(sock)
            if listens(relay.fd) and not relay.is_shared:
                relay.place = bind_location(next(iter(relay.numbers)), unix_sockets()[relay.descriptor.inode])
        yield

    @contextlib.contextmanager
    def serving(self, session: Session) -> Iterator[FileServerPart | None]:
        if session.has_file_server:
            ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
            self._proxies[session] = HomeProxies(ours, session.link.post)
            yield FileServerPart(lambda: {"socket_files": theirs}, [theirs])
        else:
            self._proxies[session] = HomeProxies(None, session.link.post)
            yield None
        self._channels.pop(session, None)
        for end in self._offers.pop(session, ()):
            end.close()
        self._proxies.pop(session).close()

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
        self._attached = self._proxies[session]
        self._attached.expect()
        yield

    def resume(self) -> None:
        if self._attached is not None:
            self._attached.open(self._sockets, self.home.user)
            self._sockets.announce_waiting()

    def handle(self, message: Message, session: Session) -> None:
        match message:
            case AbstractNameConnected() | OwnListenerConnected() | ConnectionAccepted() | Closed():
                self._sockets.handle(message)
            case ProxyCreated() | ProxyConnected() | Listening() | BindRequest() if self._attached is not None:
                self._attached.handle(message)
            case PeerRequest(relay=number):
                reply = PeerReply(number, None)
                if (relay := self.home.relays.find(number)) is not None and relay.is_socket and relay.fd >= 0:
                    with socket_of(relay.fd) as sock:
                        reply.peer = credentials_of(sock)
                session.link.post(reply)
            case DescriptorsFollow() if session in self._channels:
                relay = self.home.relays.find(message.relay)
                attach_descriptors(self._channels[session], relay.sink if relay is not None else None)
            case LocalPeerFound() if session is self.home.session and session.is_local:
                self._sockets.connect_to_socket(message.relay, message.inode)
            case LocalSocketFound() if (
                session is self.home.session and session.is_local
            ):  # no other may name a process here
                with contextlib.suppress(OSError):  # then the body has a socket without a peer
                    self._sockets.keep(message.relay, copy_socket(message.pid, message.fd)).place = message.place

    def returning(self, back: Return) -> AbstractContextManager[ReturnSide]:
        bound = self._attached.bound if self._attached else {}
        side = ReturningUnix(self.home, back, self._options, bound, self._reading)
        back.reasons += side.reasons()
        return contextlib.closing(side)
