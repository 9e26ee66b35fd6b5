"""What the two shims say about unix sockets, and about names; `migrated.mfs.server.socket_files` tells what a door is."""

from __future__ import annotations

import socket

import msgspec


class Closed(msgspec.Struct, tag="Closed", tag_field="t"):
    """The body has closed the socket of a relay, which is more than to say that it has said all (EndOfInput)."""

    relay: int


class Door(msgspec.Struct, tag="Door", tag_field="t"):
    """Home: a socket of this type is wanted where the body finds the number; type 0: none any more."""

    number: int
    type: int


class DoorMade(msgspec.Struct, tag="DoorMade", tag_field="t"):
    """The guest: the door is as it was wanted; type 0 also when it could not be made."""

    number: int
    type: int


class Called(msgspec.Struct, tag="Called", tag_field="t"):
    """The guest: the body has called somebody through a door.  The new relay waits for Answered.  `with_sender`: it
    brings datagrams of everybody who sends through that door, each with its sender's name.
    """

    door: int
    relay: int
    with_sender: bool = False


class CalledByName(msgspec.Struct, tag="CalledByName", tag_field="t"):
    """The same for an abstract name at home."""

    name: bytes
    relay: int
    with_sender: bool = False


class Answered(msgspec.Struct, tag="Answered", tag_field="t"):
    """Home: the connection stands.  A call that is refused is told as a relay without anybody: EndOfInput, Broken."""

    relay: int


class Found(msgspec.Struct, tag="Found", tag_field="t"):
    """A guest at its home node: there it has connected a socket itself, of which process `pid` has a copy at `fd`."""

    relay: int
    pid: int
    fd: int


class Incoming(msgspec.Struct, tag="Incoming", tag_field="t"):
    """Home: somebody, of user and group `peer`, calls where the body listens.  The relay begins with Answered, which
    the guest says when the body has accepted; Closed refuses.
    """

    relay: int
    listener: int
    peer: tuple[int, int]


class Listens(msgspec.Struct, tag="Listens", tag_field="t"):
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


class Claim(msgspec.Struct, tag="Claim", tag_field="t"):
    """The guest: the body wants to give this abstract name to a socket for datagrams, which waits for Claimed."""

    name: bytes


class Claimed(msgspec.Struct, tag="Claimed", tag_field="t"):
    """Home: it is the body's (`error` 0), or why it cannot have it there, as an errno."""

    name: bytes
    error: int


class Renamed(msgspec.Struct, tag="Renamed", tag_field="t"):
    """Home: a directory that the body knows has this path now."""

    path: bytes


SocketMessage = (
    Closed | Door | DoorMade | Called | CalledByName | Answered | Found | Incoming | Listens | Claim | Claimed | Renamed
)
