"""The messages and sections of unix sockets.  `connect_guest` explains proxies."""

from __future__ import annotations

import socket

import msgspec

from migrated.linux.socket_options import Option
from migrated.wire.messages import Captured, Delivery, Message, Section


class CreateProxy(Message, tag="Door"):
    """From home: create a proxy of this socket type for socket file `number`.  Type 0 removes it."""

    delivery = Delivery.URGENT
    number: int
    type: int


class ProxyCreated(Message, tag="DoorMade"):
    """From the host: the answer to CreateProxy.  `type` is 0 if the proxy was removed or could not be created."""

    number: int
    type: int


class ProxyConnected(Message, tag="Called"):
    """From the host: the body has connected to proxy number `door`.  The new relay waits for ConnectionAccepted.

    `with_sender`: the relay carries all datagrams sent to that proxy, each with its sender's name.
    """

    door: int
    relay: int
    with_sender: bool = False


class AbstractNameConnected(Message, tag="CalledByName"):
    """From the host: like ProxyConnected, for an abstract name at home."""

    name: bytes
    relay: int
    with_sender: bool = False


class ConnectionAccepted(Message, tag="Answered"):
    """From either side: the connection is established.  Home reports a refusal with EndOfInput and Broken."""

    delivery = Delivery.STREAM
    relay: int


class LocalSocketFound(Message, tag="Found"):
    """From a local guest: the body has connected a socket itself, and process `pid` has a copy at `fd`."""

    is_effect = False
    relay: int
    pid: int
    fd: int


class IncomingConnection(Message, tag="Incoming"):
    """From home: a client with the user and group `peer` has connected to the body's listener.

    The host answers ConnectionAccepted once the body has accepted it, which starts the relay, or refuses with Closed.
    """

    delivery = Delivery.STREAM
    relay: int
    listener: int
    peer: tuple[int, int]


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
    """From the host: the body is binding a datagram socket to this abstract name, and waits for BindReply."""

    name: bytes


class BindReply(Message, tag="Claimed"):
    """From home: the answer to BindRequest.  `error` is 0 or an errno."""

    delivery = Delivery.URGENT
    name: bytes
    error: int


class DirectoryRenamed(Message, tag="Renamed"):
    """From home: a directory that the body has looked up was renamed to this path."""

    delivery = Delivery.URGENT
    path: bytes


class InternalSocket(msgspec.Struct):
    """One end of an internal socket: its unread data and its settings.

    `peer`: the link of the other end; "" if that is closed, None if it was never connected.  `shutdown`: see
    UnixSocket.
    """

    link: str
    peer: str | None
    type: int
    parts: list[bytes]
    shutdown: int
    options: list[Option]


class InternalSockets(Section):
    """The internal unix sockets of a returning tree."""

    carriers = (Captured,)
    own_sockets: list[InternalSocket] = []
