"""The messages and sections of unix sockets.  `connect_guest` explains proxies."""

from __future__ import annotations

import socket

import msgspec

from migrated.linux.socket_options import Option
from migrated.ptrace.process_state import OpenFile
from migrated.wire.messages import Captured, Delivery, Dumped, Message, Prepare, Section

Peer = tuple[int, int, int]
"""The PID at home, user and group that SO_PEERCRED reports."""


class CreateProxy(Message, tag="Door"):
    """From home: create a proxy of this socket type for socket file `number`.  Type 0 removes it.

    The real socket is bound to `name` in `directory`; b"" if that name does not lead to the file.
    """

    delivery = Delivery.URGENT
    number: int
    type: int
    directory: str = ""
    name: bytes = b""


class ProxyCreated(Message, tag="DoorMade"):
    """From the host: the answer to CreateProxy.  `type` is 0 if the proxy was removed or could not be created."""

    number: int
    type: int


class ProxyConnected(Message, tag="Called"):
    """From the host: the body has connected to proxy number `proxy`.  The new relay waits for ConnectionAccepted.

    `with_sender`: the relay carries all datagrams sent to that proxy, each with its sender's name.
    """

    is_observable = True
    proxy: int = msgspec.field(name="door")
    relay: int
    with_sender: bool = False


class AbstractNameConnected(Message, tag="CalledByName"):
    """From the host: like ProxyConnected, for an abstract name at home."""

    is_observable = True
    name: bytes
    relay: int
    with_sender: bool = False


class NameServiceConnected(Message, tag="NameServiceConnected"):
    """From the host of a placed job: like ProxyConnected, for the socket of a name service at this path."""

    relay: int
    path: str


class OwnListenerConnected(Message, tag="OwnListenerConnected"):
    """From the host: like ProxyConnected, for the body's own listener, whose relay is `listener`."""

    is_observable = True
    relay: int
    listener: int


class ConnectionAccepted(Message, tag="Answered"):
    """From either side: the connection is established.  Home reports a refusal with EndOfInput and Broken."""

    is_observable = True
    delivery = Delivery.STREAM
    relay: int


class LocalSocketFound(Message, tag="Found"):
    """From a local guest: the body has connected a socket itself, and process `pid` has a copy at `fd`.

    `place`: for a listener, the directory and name to which it is bound (see RelaySpec).
    """

    is_effect = False
    relay: int
    pid: int
    fd: int
    place: tuple[str, bytes] = ("", b"")


class LocalPeerFound(Message, tag="LocalPeerFound"):
    """From a local guest: the body has connected the relay's named datagram socket to the socket with this `inode`."""

    is_effect = False
    relay: int
    inode: int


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


class Listening(Message, tag="Listens"):
    """From the host: the body listens on a stream socket that it bound while away, or has bound a datagram socket.

    The socket is bound to `name` in `directory`.  `file`: the inode of its file, 0 for an abstract name.  A relay
    starts, as for a socket that the process had when it left home.
    """

    relay: int
    file: int
    backlog: int
    directory: str
    name: bytes
    type: int = socket.SOCK_STREAM


class BindRequest(Message, tag="Claim"):
    """From the host: the body is binding a socket to this abstract name, and waits for BindReply.

    Home reserves the name of a datagram socket.  That of a stream socket it only checks.
    """

    name: bytes
    type: int = socket.SOCK_DGRAM


class BindReply(Message, tag="Claimed"):
    """From home: the answer to BindRequest.  `error` is 0 or an errno."""

    delivery = Delivery.URGENT
    name: bytes
    error: int


class DirectoryRenamed(Message, tag="Renamed"):
    """From home: a directory that the body has looked up was renamed to this path, or the path was removed."""

    is_effect = False
    delivery = Delivery.URGENT
    path: bytes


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


class ChannelOffered(Section):
    """For a local guest: the home shim's PID, and its descriptor for the guest shim's end of a DescriptorChannel.

    A guest shim that takes it sends an empty list of descriptors first.
    """

    carriers = (Prepare,)
    descriptor_channel: tuple[int, int] | None = None


class InternalSocket(msgspec.Struct):
    """One end of an internal socket: its unread data and its settings.

    `peer`: the link of the other end; "" if that is closed, None if it was never connected.  `shutdown`: see
    UnixSocket.  `name`: see `details.connection_name`.  `passed`: the descriptors that come with a part, by its index.
    If it was never connected, `name` is that to which it is bound, and `file` the inode of that name, if it is a path.
    """

    link: str
    peer: str | None
    type: int
    parts: list[bytes]
    shutdown: int
    options: list[Option]
    name: bytes = b""
    passed: dict[int, list[OpenFile]] = {}
    file: int = 0


class InternalSockets(Section):
    """The internal unix sockets of a returning tree.

    `unaccepted_sockets`: the links of those that the tree has yet to accept, each with the relay of its listener.
    """

    carriers = (Captured,)
    own_sockets: list[InternalSocket] = []
    unaccepted_sockets: dict[str, int] = {}
