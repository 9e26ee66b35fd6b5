"""Which unix sockets are connected with one another, asked of the kernel by sock_diag(7).

Sees the network namespace of the caller only.  Never sends anything to a socket.
Source of the layouts: include/uapi/linux/unix_diag.h and sock_diag.h.
"""

from __future__ import annotations

import contextlib
import os
import socket
import stat
import struct
import sys
from collections.abc import Iterator

import msgspec

from omprotocol.timeouts import scaled

NETLINK_SOCK_DIAG = 4
_SOCK_DIAG_BY_FAMILY = 20
_NLM_F_REQUEST_DUMP = 0x301
_NLMSG_ERROR, _NLMSG_DONE = 2, 3
_SHOW = 1 | 2 | 4 | 16  # name, file, peer and queues
_NAME, _FILE, _PEER, _QUEUES, _SHUTDOWN = 0, 1, 2, 4, 6
_HEADER = struct.Struct("=IHHII")
_REQUEST = struct.Struct("=BBHIIIII")
_SOCKET = struct.Struct("=BBBBIII")
_BUFFER_BYTES = 1 << 16
_TIMEOUT_S = scaled(5.0)
OPEN_FILE = 0x89E0
"""SIOCUNIXFILE of linux/un.h: a descriptor of the file to which a socket is bound."""
ESTABLISHED, LISTENS = 1, 10
"""States of a socket (include/net/tcp_states.h)."""


class UnixSocket(msgspec.Struct, frozen=True):
    """One socket: its type as the socket module has it, its state, its peer's inode (0 when there is none, or none that
    a process holds), and what waits there: bytes to be read or connections to be accepted.  `name`: where it is bound,
    b"" nowhere; `shutdown`: 1 when it receives no more, 2 when it sends no more, or both; `file`: the lower half of the
    inode number of its name, 0 if that is no file.
    """

    inode: int
    type: int
    state: int
    peer: int
    waiting: int = 0
    name: bytes = b""
    shutdown: int = 0
    file: int = 0

    @property
    def listens(self) -> bool:
        """Whether others may call it."""
        return self.state == LISTENS

    @property
    def is_begun(self) -> bool:
        """Whether it has a name and will listen, as it is not for datagrams, and does not yet."""
        return bool(self.name) and self.type != socket.SOCK_DGRAM and not (self.listens or self.is_connected)

    @property
    def is_connected(self) -> bool:
        """Whether what is sent through it has one place to go to, or had."""
        return self.state == ESTABLISHED or self.peer != 0


def unix_sockets(asking: socket.socket | None = None) -> dict[int, UnixSocket]:
    """All unix sockets by inode.  `asking`: a socket for sock_diag, opened in their namespace; None: the present one's.
    Raises OSError.
    """
    if asking is None:
        with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_SOCK_DIAG) as own:
            own.settimeout(_TIMEOUT_S)
            return unix_sockets(own)
    request = _REQUEST.pack(socket.AF_UNIX, 0, 0, 0xFFFFFFFF, 0, _SHOW, 0, 0)
    return {found.inode: found for found in map(parse_socket, dump(asking, request))}


def place_of(pid: int, found: UnixSocket) -> tuple[str, bytes]:
    """The directory from which `pid` has bound it, and its name; ("", b"") when others have that name now."""
    if found.name.startswith(b"\0"):
        return "", found.name
    with contextlib.suppress(OSError):
        directory = os.readlink(f"/proc/{pid}/cwd")
        path = os.path.join(os.fsencode(directory), found.name)
        status = os.stat(os.fsencode(f"/proc/{pid}/root") + path)
        if found.name and stat.S_ISSOCK(status.st_mode) and status.st_ino & 0xFFFF_FFFF == found.file:
            return directory, found.name
    return "", b""


def dump(asking: socket.socket, request: bytes, wanted: int = _SOCK_DIAG_BY_FAMILY) -> list[bytes]:
    """The kernel's answers to one request for everything of a kind: sockets, unless `wanted` says another.

    Raises OSError.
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


def parse_socket(payload: bytes) -> UnixSocket:
    """What one unix_diag_msg tells."""
    _, kind, state, _, inode, _, _ = _SOCKET.unpack_from(payload)
    told = attributes(payload[_SOCKET.size :])

    def number(attribute: int) -> int:
        return int.from_bytes(told.get(attribute, b"")[:4], sys.byteorder)

    name = told.get(_NAME, b"")
    return UnixSocket(
        inode,
        kind,
        state,
        number(_PEER),
        number(_QUEUES),
        name if name.startswith(b"\0") else name.removesuffix(b"\0"),
        number(_SHUTDOWN),
        number(_FILE),
    )


def attributes(data: bytes) -> dict[int, bytes]:
    """The attributes at the end of a netlink message, by their kind."""
    found = {}
    while len(data) >= 4:
        length, kind = struct.unpack_from("=HH", data)
        if length < 4:
            break
        found[kind] = data[4:length]
        data = data[(length + 3) & ~3 :]
    return found
