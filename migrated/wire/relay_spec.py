"""What a guest shim must know of each relay that it builds.  Plain data."""

from typing import TYPE_CHECKING, Literal

import msgspec

from migrated.probe.fd_kinds import DescriptorKind

if TYPE_CHECKING:
    RelayKind = DescriptorKind | Literal["semaphore", "terminal-contents"]
else:  # any word decodes, so that a host can name the kind of a later release when it refuses the process
    RelayKind = str

FIRST_NEW, LAST_NEW = 1 << 32, 1 << 62
"""The range of random numbers for relays created while the body is away.  Random, because both shims create them."""


class RelaySpec(msgspec.Struct):
    """Describes one open file description that stays at home.

    `key`: CRIU's name for it in the images of this move.

    `inward`: data flows from home to the body.  `outward`: from the body to home.  `packets`: each write is a packet.
    `is_lent`: when the body ends, what it has not read of this pipe is returned for other readers.

    Unix sockets: `socket_type` is a constant of the socket module, and `peer` is the peer's UID and GID.  `listens`
    marks a listener, which is bound to the path `name`.  `paths`: a connection's own and peer address, b"" if there is
    no path.  `abstract`: the same for abstract names.  `is_accepted`: the own one is a listener's name.
    `is_shared`: processes at home have the connection too, so a shutdown differs from a close.

    Pipes: `ahead` is already in the pipe when the body starts, and is not sent again.  `is_over`: no data
    follows it, or the pipe has no reader.  `size_bytes`: the capacity, 0 for the default.  `is_looped`: it is a
    read end, and the tree has the write end too.
    """

    relay: int
    key: str
    kind: RelayKind
    inward: bool
    outward: bool
    packets: bool = False
    is_lent: bool = False
    socket_type: int = 0
    peer: tuple[int, int] = (0, 0)
    listens: bool = False
    name: bytes = b""
    ahead: bytes = b""
    is_over: bool = False
    size_bytes: int = 0
    paths: tuple[bytes, bytes] = (b"", b"")
    abstract: tuple[bytes, bytes] = (b"", b"")
    is_accepted: bool = False
    is_shared: bool = False
    is_looped: bool = False

    @property
    def is_terminal(self) -> bool:
        """Whether it is a terminal."""
        return self.kind == "tty"

    @property
    def is_socket(self) -> bool:
        """Whether it is a unix socket."""
        return self.kind == "unix"
