"""Lists unix sockets and their peers through sock_diag(7).

Sees one network namespace, by default the caller's.  Never sends anything to a listed socket.
Source of the layouts: include/uapi/linux/unix_diag.h and sock_diag.h.
"""

import socket
import struct
import sys

import msgspec

from migrated.linux.netlink import NETLINK_SOCK_DIAG, attributes, dump
from omprotocol.timeouts import scaled

_SHOW = 1 | 2 | 4 | 16  # name, file, peer and queues
_NAME, _FILE, _PEER, _QUEUES, _SHUTDOWN = 0, 1, 2, 4, 6
_REQUEST = struct.Struct("=BBHIIIII")
_SOCKET = struct.Struct("=BBBBIII")
_TIMEOUT_S = scaled(5.0)
OPEN_FILE = 0x89E0
"""SIOCUNIXFILE of linux/un.h, the ioctl that opens the file to which a socket is bound."""
ENDS_RECEIVING, ENDS_SENDING = 1, 2
ESTABLISHED, LISTENS = 1, 10
"""States of a socket (include/net/tcp_states.h)."""


class UnixSocket(msgspec.Struct, frozen=True):
    """One unix socket.

    `peer`: the peer's inode; 0 if there is no peer, or no process holds it.
    `waiting`: the number of bytes to be read, or of connections to be accepted.
    `name`: the address to which it is bound, or b"".
    `shutdown`: the bits ENDS_RECEIVING and ENDS_SENDING.
    `file`: the lower 32 bits of the inode number of its socket file; 0 if it has none.
    `backlog`: for a listener, what listen(2) has given it.
    """

    inode: int
    type: int
    state: int
    peer: int
    waiting: int = 0
    name: bytes = b""
    shutdown: int = 0
    file: int = 0
    backlog: int = 0

    @property
    def listens(self) -> bool:
        """Whether it is listening."""
        return self.state == LISTENS

    @property
    def is_about_to_listen(self) -> bool:
        """Whether it is a connection-oriented socket that is bound, but neither listening nor connected yet."""
        return bool(self.name) and self.type != socket.SOCK_DGRAM and not (self.listens or self.is_connected)

    @property
    def is_connected(self) -> bool:
        """Whether it has, or had, a peer."""
        return self.state == ESTABLISHED or self.peer != 0


def unix_sockets(asking: socket.socket | None = None) -> dict[int, UnixSocket]:
    """All unix sockets by inode.  Raises OSError.

    `asking`: a sock_diag socket opened in the network namespace to list; None for the current namespace.
    """
    if asking is None:
        with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_SOCK_DIAG) as own:
            own.settimeout(_TIMEOUT_S)
            return unix_sockets(own)
    request = _REQUEST.pack(socket.AF_UNIX, 0, 0, 0xFFFFFFFF, 0, _SHOW, 0, 0)
    return {found.inode: found for found in map(parse_socket, dump(asking, request))}


def parse_socket(payload: bytes) -> UnixSocket:
    """Parse one unix_diag_msg."""
    _, kind, state, _, inode, _, _ = _SOCKET.unpack_from(payload)
    values = attributes(payload[_SOCKET.size :])

    def number(attribute: int, at: int = 0) -> int:
        return int.from_bytes(values.get(attribute, b"")[at : at + 4], sys.byteorder)

    name = values.get(_NAME, b"")
    return UnixSocket(
        inode,
        kind,
        state,
        number(_PEER),
        number(_QUEUES),
        name if name.startswith(b"\0") else name.removesuffix(b"\0"),
        number(_SHUTDOWN),
        number(_FILE),
        number(_QUEUES, 4) if state == LISTENS else 0,
    )
