"""What the two shims say about unix sockets, and about names; `migrated.mfs.server.socket_files` tells what a door is."""

from __future__ import annotations

import socket

import msgspec

from migrated.linux.socket_options import Option
from migrated.wire.messages import Captured, Delivery, Message, Section


class Door(Message, tag="Door"):
    """Home: a socket of this type is wanted where the body finds the number; type 0: none any more."""

    delivery = Delivery.URGENT
    number: int
    type: int


class DoorMade(Message, tag="DoorMade"):
    """The guest: the door is as it was wanted; type 0 also when it could not be made."""

    number: int
    type: int


class Called(Message, tag="Called"):
    """The guest: the body has called somebody through a door.  The new relay waits for Answered.  `with_sender`: it
    brings datagrams of everybody who sends through that door, each with its sender's name.
    """

    door: int
    relay: int
    with_sender: bool = False


class CalledByName(Message, tag="CalledByName"):
    """The same for an abstract name at home."""

    name: bytes
    relay: int
    with_sender: bool = False


class Answered(Message, tag="Answered"):
    """Home: the connection stands.  A call that is refused is told as a relay without anybody: EndOfInput, Broken."""

    delivery = Delivery.STREAM
    relay: int


class Found(Message, tag="Found"):
    """A guest at its home node: there it has connected a socket itself, of which process `pid` has a copy at `fd`."""

    is_effect = False
    relay: int
    pid: int
    fd: int


class Incoming(Message, tag="Incoming"):
    """Home: somebody, of user and group `peer`, calls where the body listens.  The relay begins with Answered, which
    the guest says when the body has accepted; Closed refuses.
    """

    delivery = Delivery.STREAM
    relay: int
    listener: int
    peer: tuple[int, int]


class Listens(Message, tag="Listens"):
    """The guest: the body listens at a stream socket that it has bound while away, as `name` in `directory`, or has
    bound one for datagrams.  `file`: inode number of that, 0 for a name that is no file.  A relay begins, as for one
    with which it has left home.
    """

    relay: int
    file: int
    backlog: int
    directory: str
    name: bytes
    type: int = socket.SOCK_STREAM


class Claim(Message, tag="Claim"):
    """The guest: the body wants to give this abstract name to a socket for datagrams, which waits for Claimed."""

    name: bytes


class Claimed(Message, tag="Claimed"):
    """Home: it is the body's (`error` 0), or why it cannot have it there, as an errno."""

    delivery = Delivery.URGENT
    name: bytes
    error: int


class Renamed(Message, tag="Renamed"):
    """Home: a directory that the body knows has this path now."""

    delivery = Delivery.URGENT
    path: bytes


class OwnSocket(msgspec.Struct):
    """One end: what it has not read, and how it is set.  `peer`: link of the other end, "" when that is closed, None
    when it was never connected; `shutdown`: see UnixSocket.
    """

    link: str
    peer: str | None
    type: int
    parts: list[bytes]
    shutdown: int
    options: list[Option]


class InternalSockets(Section):
    """The unix sockets that a returning tree has for itself."""

    carriers = (Captured,)
    own_sockets: list[OwnSocket] = []
