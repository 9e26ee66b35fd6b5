"""Unix sockets in the home shim: those that the tree left behind, and those that it connects or binds while away."""

from __future__ import annotations

import contextlib
import socket

from migrated.probe.socket_state import copy_socket
from migrated.probe.unix_diag import bind_location, unix_sockets
from migrated.ptrace.freezer import Freezer
from migrated.relay.home_end import listens
from migrated.relay.messages import Closed
from migrated.resources.interface import FileServerArguments, Home, HomeSide, Return, ReturnSide, Session
from migrated.resources.unix.connect_home import HomeProxies
from migrated.resources.unix.home_sockets import HomeSockets
from migrated.resources.unix.messages import (
    AbstractNameConnected,
    BindRequest,
    ConnectionAccepted,
    Listening,
    LocalSocketFound,
    ProxyConnected,
    ProxyCreated,
)
from migrated.resources.unix.return_side import ReturningUnix
from migrated.wire.messages import Message


class HomeUnix(HomeSide):
    handles = (
        AbstractNameConnected,
        ConnectionAccepted,
        Closed,
        ProxyCreated,
        ProxyConnected,
        Listening,
        BindRequest,
        LocalSocketFound,
    )

    def __init__(self, home: Home) -> None:
        super().__init__(home)
        self._proxies: dict[Session, HomeProxies] = {}
        self._server_ends: dict[Session, socket.socket] = {}
        self._attached: HomeProxies | None = None
        self._sockets: HomeSockets  # from `take` on: the user is known only once the tree is frozen

    def take(self, freezer: Freezer) -> None:
        relays, user = self.home.relays, self.home.user
        self._sockets = HomeSockets(relays, (self.home.pid, user.uid, user.gid))
        for relay in relays.of("unix"):
            relay.is_shared = bool(relays.other_ends.get(relay.descriptor.key))
            if listens(relay.fd) and not relay.is_shared:
                relay.place = bind_location(next(iter(relay.numbers)), unix_sockets()[relay.descriptor.inode])

    def open_session(self, session: Session) -> list[socket.socket]:
        ours = None
        if session.has_file_server:
            ours, self._server_ends[session] = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._proxies[session] = HomeProxies(ours, session.link.post)
        return [self._server_ends[session]] if ours is not None else []

    def file_server_arguments(self, session: Session) -> FileServerArguments:
        return {"doors": self._server_ends[session]}

    def attach(self, session: Session) -> None:
        self._sockets.attach()
        self._attached = self._proxies[session]
        self._attached.expect()

    def resume(self) -> None:
        if self._attached is not None:
            self._attached.open(self._sockets, self.home.user)
            self._sockets.announce_waiting()

    def close_session(self, session: Session) -> None:
        self._server_ends.pop(session, None)
        if (proxies := self._proxies.pop(session, None)) is not None:
            proxies.close()

    def handle(self, message: Message, session: Session) -> None:
        match message:
            case AbstractNameConnected() | ConnectionAccepted() | Closed():
                self._sockets.handle(message)
            case ProxyCreated() | ProxyConnected() | Listening() | BindRequest() if self._attached is not None:
                self._attached.handle(message)
            case LocalSocketFound() if (
                session is self.home.session and session.is_local
            ):  # no other may name a process here
                with contextlib.suppress(OSError):  # then the body has a socket without a peer
                    self._sockets.keep(message.relay, copy_socket(message.pid, message.fd))

    def returning(self, back: Return) -> ReturnSide:
        return ReturningUnix(self.home, back)
