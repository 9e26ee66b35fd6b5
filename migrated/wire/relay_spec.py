"""What a guest shim must know of each relay that it builds.  Plain data."""

from __future__ import annotations

import socket

import msgspec

FIRST_NEW, LAST_NEW = 1 << 32, 1 << 62
"""Relays that begin while the body is away have random numbers between these, since the other side makes some, too."""


class RelaySpec(msgspec.Struct):
    """One description that stays at home.  `key` is CRIU's name for it in the images now travelling; for a FIFO, which
    CRIU opens by its path, a process that holds it and its descriptor there: "PID/NUMBER".  A "file" is not relayed,
    but handed to a body behind its deputy: "proc/PID/fd/NUMBER" (see home_files).

    `inward`: bytes flow from home to the body; `outward`: from the body to home; `packets`: each write is one.  A unix
    socket's type `socket_type` is as the socket module has it; `peer`: user and group at its other end; `listens`: it
    has none, but is called, by `name` as the body has bound it in `directory`; b"" for a name that it has lost.  A
    datagram socket to which anybody may send has a `name`, too, but no `directory`.  `is_lent`: what the body has not
    read of this pipe when it ends goes back, for others.  `paths`: what a connection calls itself and its peer, b"" for
    no path.

    Of a pipe or FIFO: `ahead` lies in it when the body begins to run, and is not sent again; `is_over`: nothing comes
    after that, or nobody reads what is written; `size_bytes`: what it holds, 0 for as usual.
    """

    relay: int
    key: str
    kind: str
    inward: bool
    outward: bool
    packets: bool = False
    is_lent: bool = False
    socket_type: int = 0
    peer: tuple[int, int] = (0, 0)
    listens: bool = False
    directory: str = ""
    name: bytes = b""
    ahead: bytes = b""
    is_over: bool = False
    size_bytes: int = 0
    paths: tuple[bytes, bytes] = (b"", b"")

    @property
    def is_addressed(self) -> bool:
        """Whether anybody may send datagrams there, and each comes with the name of its sender."""
        return self.socket_type == socket.SOCK_DGRAM and bool(self.name)
