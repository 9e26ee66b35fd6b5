"""Lists the TCP and UDP sockets of a network namespace through sock_diag(7).

The namespace is the one in which the netlink socket was opened.  Never sends anything to a listed socket.
Source of the layouts: include/uapi/linux/inet_diag.h.
"""

import socket
import struct

import msgspec

from migrated.core.ip_packets import TCP, UDP
from migrated.linux.netlink import NETLINK_SOCK_DIAG, attributes, dump
from omprotocol.timeouts import scaled

LISTENS = 10
"""The state of a TCP socket that accepts connections (include/net/tcp_states.h)."""
_REQUEST = struct.Struct("=BBBBI48x")
_SOCKET = struct.Struct("=BBBB")
_PORTS = struct.Struct("!HH")
_NUMBERS = struct.Struct("=IIIII")
_KINDS = [(protocol, family) for protocol in (TCP, UDP) for family in (socket.AF_INET, socket.AF_INET6)]
_ATTRIBUTES_AT, _INET_DIAG_SKV6ONLY = 72, 11
_TIMEOUT_S = scaled(5.0)


class InetSocket(msgspec.Struct, frozen=True, array_like=True):
    """One TCP (protocol 6) or UDP (17) socket, with its addresses and the number of bytes in its queues.

    `inode` is 0 for a connection that has not been accepted yet, or that its process has closed.  `is_6_only`:
    IPV6_V6ONLY, for a socket that is not connected.
    """

    protocol: int
    family: int
    state: int
    local: tuple[str, int]
    remote: tuple[str, int]
    unread: int
    unsent: int
    inode: int
    is_6_only: bool = False


def open_diag() -> socket.socket:
    """Open a netlink socket for `inet_sockets` in the current network namespace.  Raises OSError."""
    asking = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, NETLINK_SOCK_DIAG)
    asking.settimeout(_TIMEOUT_S)
    return asking


def inet_sockets(asking: socket.socket, *, connections: bool = False) -> list[InetSocket]:
    """List the listening TCP sockets and all UDP sockets.  Raises OSError.

    `connections` adds the other TCP sockets that have a port.  The kernel walks a large table for that (milliseconds).
    """
    found = []
    for protocol, family in _KINDS:
        states = 0xFFFFFFFF if connections or protocol == UDP else 1 << LISTENS
        request = _REQUEST.pack(family, protocol, 0, 0, states)
        found += [_parse(protocol, payload) for payload in dump(asking, request)]
    return found


def _parse(protocol: int, payload: bytes) -> InetSocket:
    family, state, _, _ = _SOCKET.unpack_from(payload)
    near, far = _PORTS.unpack_from(payload, 4)
    size = 16 if family == socket.AF_INET6 else 4
    local, remote = (socket.inet_ntop(family, payload[at : at + size]) for at in (8, 24))
    _, unread, unsent, _, inode = _NUMBERS.unpack_from(payload, 52)
    is_6_only = family == socket.AF_INET6 and any(attributes(payload[_ATTRIBUTES_AT:]).get(_INET_DIAG_SKV6ONLY, b""))
    return InetSocket(protocol, family, state, (local, near), (remote, far), unread, unsent, inode, is_6_only)


def listening_sockets() -> set[int]:
    """The inodes of the listening TCP sockets of the current network namespace.  Raises OSError."""
    with open_diag() as asking:
        return {found.inode for found in inet_sockets(asking) if found.state == LISTENS}
