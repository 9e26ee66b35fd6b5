"""The messages and sections of unix sockets."""

import msgspec

from migrated.linux.socket_options import Option
from migrated.ptrace.process_state import OpenFile
from migrated.wire.messages import Captured, Delivery, Dumped, Message, Prepare, Section

Peer = tuple[int, int, int]
"""The PID at home, user and group that SO_PEERCRED reports."""


class ConnectRequest(Message, tag="ConnectRequest"):
    """From the host: process `pid` waits in connect(2) of a socket of this `type`, which is to get this `relay`.

    `name`: an abstract name, or an absolute path that has led to this `inode`.  `is_root`: its effective user is root.
    """

    is_observable = True
    relay: int
    pid: int
    is_root: bool
    type: int
    name: bytes
    inode: int = 0


class IncomingUnixConnection(Message, tag="Incoming"):
    """From home: a client with the user and group `peer`, bound to `name`, has connected to the body's listener.

    The host answers ConnectionAccepted once the body has accepted it, which starts the relay, or refuses with Closed.
    """

    is_observable = True
    delivery = Delivery.STREAM
    relay: int
    listener: int
    peer: tuple[int, int]
    name: bytes = b""


class ConnectReply(Message, tag="ConnectReply"):
    """From home: the answer to ConnectRequest.  `name`: that of the peer.  `peer`: its user and group.

    `error`: 0, the errno of the call, or None if the process must come home to make it.
    `waiting`: if the listener is the body's own, the connections that it must have when the call returns.
    """

    is_observable = True
    delivery = Delivery.URGENT
    relay: int
    error: int | None
    name: bytes = b""
    peer: tuple[int, int] = (0, 0)
    waiting: list[IncomingUnixConnection] = []


class ConnectionAccepted(Message, tag="Answered"):
    """From the host: the body has accepted an IncomingUnixConnection."""

    is_observable = True
    relay: int


class PeerRequest(Message, tag="PeerRequest"):
    """From the host: the body asks for the peer of this relay's socket, and waits for PeerReply."""

    relay: int


class PeerReply(Message, tag="PeerReply"):
    """From home: the answer to PeerRequest; None if there is no connection."""

    delivery = Delivery.URGENT
    relay: int
    peer: Peer | None


class SocketDetail(msgspec.Struct):
    """The socket at descriptor `fd` of process `pid`.  `appends`: O_APPEND.  `name`: see `details.connection_name`."""

    pid: int
    fd: int
    appends: bool
    name: bytes
    peer: Peer


class SocketDetails(Section):
    """The unix sockets of a tree that CRIU moves."""

    carriers = (Prepare, Dumped)
    socket_details: list[SocketDetail] = []


class InternalSocket(msgspec.Struct):
    """One end of an internal socket: its unread data and its settings.

    `peer`: the link of the other end; "" if that is closed, None if it was never connected.  `shutdown`: see
    UnixSocket.  `name`: see `details.connection_name`.  `passed`: the descriptors that come with a part, by its index.
    `peer_pid`: what SO_PEERCRED reports in the tree; 0 if that is not known.
    """

    link: str
    peer: str | None
    type: int
    parts: list[bytes]
    shutdown: int
    options: list[Option]
    name: bytes = b""
    passed: dict[int, list[OpenFile]] = {}
    peer_pid: int = 0


class InternalSockets(Section):
    """The internal unix sockets of a returning tree."""

    carriers = (Captured,)
    own_sockets: list[InternalSocket] = []
