"""What is told of the pipes, unix sockets and memory that a family has for itself.  Plain data."""

from __future__ import annotations

import msgspec

from migrated.linux.socket_options import Option


class OwnPipe(msgspec.Struct):
    """A pipe, and the writes or packets that nobody has read."""

    link: str
    size_bytes: int
    has_packets: bool
    parts: list[bytes]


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


class OwnMemory(msgspec.Struct):
    """A memfd: inode number, name, size, seals (F_GET_SEALS), what is in it by offset, permissions and owner."""

    inode: int
    name: str
    size_bytes: int
    seals: int
    parts: list[tuple[int, bytes]]
    mode: int = 0o777
    uid: int = 0
    gid: int = 0
