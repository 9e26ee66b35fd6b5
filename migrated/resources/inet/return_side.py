"""TCP and UDP in a return in place: the process gets the real sockets that home has held for it.

A connection or a listener for which that would lose data or clients is replaced.
A connect that its peer has not answered yet is begun again, from the same port.
"""

import contextlib
import os
import socket
from collections.abc import Collection, Sequence

from migrated.core.ip_packets import TCP, UDP
from migrated.core.reasons.returning import WhyNotBack
from migrated.inplace.restore_tree import TreeRestore
from migrated.linux.socket_options import Option, read_options, set_options
from migrated.probe.sockets.state import CLOSED, CONNECTING, REFUSED, OpenSocket
from migrated.ptrace.process_state import OpenFile
from migrated.relay.messages import SocketOptions
from migrated.resources.inet.addresses import UnacceptedConnection
from migrated.resources.inet.home_network import HomeNetwork
from migrated.resources.inet.inherited import InheritedSocket
from migrated.resources.inet.messages import ConnectionEnds, IdleSockets, PeerPlace, UnreadDatagrams
from migrated.resources.inet.refused_connects import provoke_refusal
from migrated.resources.inet.replacement.new_connections import NewConnections
from migrated.resources.inet.replacement.new_listeners import NewListeners
from migrated.resources.inet.user_sockets import connect_again, resend_datagrams
from migrated.resources.interface.home import Home
from migrated.resources.interface.return_side import ProcessReturn, Return, ReturnSide
from omprotocol.reason import Reason


class ReturningInet(ReturnSide):
    def __init__(self, home: Home, back: Return, network: HomeNetwork, *, replaces_listeners: bool) -> None:
        super().__init__(home, back)
        self._network = network
        self._idle = back.captured.section(IdleSockets)
        self._options = back.captured.section(SocketOptions).options
        self._inherited: list[tuple[InheritedSocket, OpenFile]] = []
        self._opened_away: list[tuple[socket.socket, OpenFile]] = []
        section = back.captured.section(ConnectionEnds)
        ends = section.connection_ends
        empty = [
            (link, UnacceptedConnection(end.found.remote, end.found.local, b"", has_ended=False))
            for link, end in ends.items()
            if end.peer is PeerPlace.UNACCEPTED
        ]
        self._unaccepted = section.own_calls or empty[:1]
        self._listeners = NewListeners(network.unaccepted if replaces_listeners else [], network, home.user)
        self._new = NewConnections(ends, network, home.user, self._listeners.namespace_for)
        self._replaced: list[tuple[socket.socket, OpenFile]] = []

    def reasons(self) -> list[Reason]:
        outside = len(self._network.unaccepted) - len(self._listeners.clients)
        calls = max(0, self._idle.calls - len(self._unaccepted)) + outside
        return [WhyNotBack.UNACCEPTED(count=calls)] if calls else []

    def match(self, tree: Sequence[ProcessReturn]) -> None:
        for process in tree:
            self._match_inherited(process)

    def _match_inherited(self, process: ProcessReturn) -> None:
        pid = process.original.facts.pid
        for file in process.state.files:
            idle = self._idle.sockets.get(file.link)
            if idle is None or self._listeners.replaces(idle):
                continue
            original = self._network.original_of(idle, pid, file)
            if original is not None and self._can_take_options(original[0].sock, file):
                process.kept[file.link] = original[1]
                self._inherited.append((original[0], file))

    def replacement(self, process: ProcessReturn, file: OpenFile) -> int | None:
        idle = self._idle.sockets.get(file.link)
        sock: socket.socket | None
        if idle is not None and self._listeners.replaces(idle):
            sock = self._listeners.socket_for(file.link, idle, self._options.get(file.link, []))
            self._replaced.append((sock, file))
        elif idle is None or not (sock := self._network.opened_away(idle)) or not self._can_take_options(sock, file):
            if (sock := self._new.socket_for(file.link) or self._bound_like(idle, file)) is None:
                return None
            self._replaced.append((sock, file))
        else:
            self._opened_away.append((sock, file))
        return sock.fileno()

    def _bound_like(self, idle: OpenSocket | None, file: OpenFile) -> socket.socket | None:
        """A new socket for one of TCP that is only bound; None for any other."""
        if idle is not None and (idle.protocol, idle.state) == (TCP, CLOSED) and not idle.remote[1]:
            with contextlib.suppress(OSError):
                return self._new.bound_at_home(file.link, idle, self._options.get(file.link, []))
        return None

    def _can_take_options(self, sock: socket.socket, file: OpenFile) -> bool:
        """Whether `sock` can get the options of the body's `file`: IPV6_V6ONLY is fixed once a socket has a port.

        It has no effect on a connected socket, and CRIU's restore of one sets it.
        """
        if sock.family != socket.AF_INET6 or not sock.getsockname()[1] or self._idle.sockets[file.link].remote[1]:
            return True
        return _is_6_only(read_options(sock)) == _is_6_only(self._options.get(file.link, []))

    def fill(self, restore: TreeRestore, groups: Collection[int]) -> None:
        self._listeners.requeue_clients()

    def configure(self) -> None:
        for kept, file in self._inherited:
            kept.apply_options(self._options.get(file.link, []))
        for sock, file in self._opened_away:
            idle = self._idle.sockets[file.link]
            if idle.protocol == UDP and idle.remote[1]:
                sock.connect(idle.remote)
            if idle.state == REFUSED:
                provoke_refusal(sock)
            set_options(sock, self._options.get(file.link, []))
            os.set_blocking(sock.fileno(), not file.flags & os.O_NONBLOCK)

    def requeue(self) -> None:
        resend_datagrams(
            self.back.captured.section(UnreadDatagrams).datagrams
        )  # before the process can read later ones
        self._new.call_listeners(self._unaccepted)
        for sock, file in self._opened_away:
            if (idle := self._idle.sockets[file.link]).state == CONNECTING:
                connect_again(self.home.user, sock, idle.local, idle.remote)
                self._replaced.append((sock, file))
        for sock, file in self._replaced:
            set_options(sock, self._options.get(file.link, []))
            os.set_blocking(sock.fileno(), not file.flags & os.O_NONBLOCK)

    def let_go(self) -> None:
        for join in (*self._new.joins(), *self._listeners.joins()):
            self.home.linger(join)
        self.close()
        self._network.close()  # the process may close a port and bind it again at once

    def close(self) -> None:
        self._new.close()
        self._listeners.close()


def _is_6_only(options: list[Option]) -> list[bytes]:
    """The value of IPV6_V6ONLY, if it is among these options that differ from the default."""
    return [value for level, number, value in options if (level, number) == (socket.IPPROTO_IPV6, socket.IPV6_V6ONLY)]
