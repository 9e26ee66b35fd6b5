"""Dump requests of netlink(7), and the parser of its messages and attributes.  Source: include/uapi/linux/netlink.h."""

import socket
import struct
from collections.abc import Iterator

NETLINK_SOCK_DIAG = 4
_SOCK_DIAG_BY_FAMILY = 20
_NLM_F_REQUEST_DUMP = 0x301
_NLMSG_ERROR, _NLMSG_DONE = 2, 3
_HEADER = struct.Struct("=IHHII")
_BUFFER_BYTES = 1 << 16


def dump(asking: socket.socket, request: bytes, wanted: int = _SOCK_DIAG_BY_FAMILY) -> list[bytes]:
    """Send a netlink dump request and return the payloads of the replies.  Raises OSError.

    `wanted`: the request's message type; the default lists sockets.
    """
    head = _HEADER.pack(_HEADER.size + len(request), wanted, _NLM_F_REQUEST_DUMP, 1, 0)
    asking.sendto(head + request, (0, 0))
    found: list[bytes] = []
    while True:
        for kind, payload in messages(asking.recv(_BUFFER_BYTES)):
            if kind == _NLMSG_DONE:
                return found
            if kind == _NLMSG_ERROR:
                raise OSError(-struct.unpack_from("=i", payload)[0], "the kernel does not list them")
            found.append(payload)


def messages(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Type and payload of each netlink message in `data`."""
    while len(data) >= _HEADER.size:
        length, kind, _, _, _ = _HEADER.unpack_from(data)
        if not _HEADER.size <= length <= len(data):
            return
        yield kind, data[_HEADER.size : length]
        data = data[(length + 3) & ~3 :]


def attributes(data: bytes) -> dict[int, bytes]:
    """Parse the attributes at the end of a netlink message, by type."""
    found = {}
    while len(data) >= 4:
        length, kind = struct.unpack_from("=HH", data)
        if length < 4:
            break
        found[kind] = data[4:length]
        data = data[(length + 3) & ~3 :]
    return found
