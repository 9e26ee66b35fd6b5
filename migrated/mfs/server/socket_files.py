"""Makes unix sockets that are bound at home reachable from the guest.

The kernel finds a unix socket by the inode of its path. So before the host's kernel learns of a socket file, the guest
shim binds a *proxy socket* to the same inode, and the LOOKUP reply waits for that. The shim binds to a name in a
special directory: the name is the socket's node id, and the server answers the MKNOD with that node.

The special directory also contains empty *shadows* of home's directories. There the shim rebinds the sockets on which
the guest was listening before the move, so that they keep their names and inodes.

When the guest binds a new socket, a real one is bound at home and passed to the home shim, in case the guest listens.

The same channel tells the shims about directories renamed at home. The host's kernel learns a new name only through a
lookup, and until then getcwd(2) returns the old one.
"""

from __future__ import annotations

import contextlib
import errno
import os
import socket
import struct
from collections.abc import Iterable
from typing import Final

from migrated.mfs.protocol.inode import Inode
from migrated.mfs.server.inode_table import NodeTable

SOCKET: Final = 0o140000
_DIRECTORY_KIND, _LINK_KIND = 0o040000, 0o120000
_SHADOWS_MAX: Final = 1024
_ADDRESS_BYTES: Final = 108
BOUND_NAME_MAX: Final = _ADDRESS_BYTES - 12
"""Longest socket name that leaves room in the address for the directory's descriptor number."""
DIRECTORY: Final = b".openmosix-sockets"
"""The name, in the root, of the special directory for binding sockets."""
REQUEST: Final = struct.Struct("=QI")
"""Message to the home shim: a socket's node id, and the type of proxy socket it needs, or 0 to remove the proxy.

An O_PATH descriptor of the socket file is attached.
"""
BOUND: Final = 1 << 16
"""In place of the type: the attached descriptor is a socket that the guest has bound, and the id is its inode number.
"""
RENAMED: Final = 2 << 16
"""In place of the type: the attached descriptor is a directory that the guest knows under an old name."""
REMOVED: Final = 3 << 16
"""In place of the type: nothing is attached, and a path follows that the guest knows and home no longer has."""
PATH_BYTES: Final = 4096
FOR_DATAGRAMS: Final = 0o1000
"""The mode bit (S_ISVTX, meaningless on sockets) that marks a socket created by the guest as a datagram socket."""
ANSWER: Final = struct.Struct("=QI")
"""Message from the home shim: a node id and the current type of its proxy socket, or 0 if it has none."""


class SocketFiles:
    """The socket files of one connection. Takes ownership of `channel`, a SOCK_SEQPACKET socket to the home shim."""

    def __init__(self, channel: socket.socket, nodes: NodeTable) -> None:
        self.channel = channel
        self.directory = nodes.second(nodes.root)
        self._nodes = nodes
        self._shadows = {self.directory.id}
        self._kinds: dict[int, int] = {}
        self._waiting: dict[int, list[tuple[int, bytes]]] = {}
        self._due: list[tuple[int, bytes]] = []

    def is_ready(self, unique: int, node: Inode, entry: bytes) -> bool:
        """Whether the LOOKUP reply `entry` for a socket can be sent now. If not, `take` returns it later."""
        kind = _bound_kind(self._nodes.path(node.id))
        if node.id not in self._waiting:
            if kind == self._kinds.get(node.id, 0):
                return True
            self._waiting[node.id] = []
            socket.send_fds(self.channel, [REQUEST.pack(node.id, kind)], [self._nodes.get(node.id).fd])
        self._waiting[node.id].append((unique, entry))
        return False

    def has(self, directory: Inode) -> bool:
        """Whether MKNOD in `directory` binds to an existing socket file: true in the special directory and the shadows.

        The module docstring explains both.
        """
        return directory.id in self._shadows

    def lookup(self, directory: Inode, name: bytes) -> tuple[Inode, os.stat_result]:
        """Look up a name in a shadow directory, and count the lookup. Raises OSError.

        A shadow shows only the subdirectories and symbolic links of the directory at home.
        """
        status = os.stat(name, dir_fd=directory.fd, follow_symlinks=False)
        kind = status.st_mode & 0o170000
        if kind == _LINK_KIND:
            return self._nodes.lookup(directory, name)
        if kind != _DIRECTORY_KIND or len(self._shadows) >= _SHADOWS_MAX:
            raise OSError(errno.ENOENT, "sockets are made here, not found")
        found, _ = self._nodes.lookup(directory, name)
        node = self._nodes.second(found)
        self._nodes.forget(found.id, 1)
        self._shadows.add(node.id)
        return self._nodes.again(node)

    def made(self, directory: Inode, name: bytes) -> tuple[Inode, os.stat_result]:
        """Answer MKNOD in a shadow with the existing socket's node, and count a lookup. Raises OSError."""
        if directory is self.directory and name.isdigit() and int(name) in self._waiting:
            return self._nodes.again(self._nodes.get(int(name)))
        node, status = self._nodes.lookup(directory, name)
        if node.kind != SOCKET or node.id in self._kinds:
            self._nodes.forget(node.id, 1)
            raise OSError(errno.EACCES, "no socket file was asked for")
        self._kinds[node.id] = socket.SOCK_STREAM
        return node, status

    def bind(self, parent: Inode, name: bytes, mode: int) -> tuple[Inode, os.stat_result]:
        """Create a socket file by binding a socket at home, and count a lookup. Raises OSError."""
        kind = socket.SOCK_DGRAM if mode & FOR_DATAGRAMS else socket.SOCK_STREAM
        with socket.socket(socket.AF_UNIX, kind) as bound:
            os.fchmod(bound.fileno(), mode & 0o7777 & ~FOR_DATAGRAMS)
            bound.bind(_address(parent.fd, name))
            node, status = self._nodes.lookup(parent, name)
            self._kinds[node.id] = kind
            socket.send_fds(self.channel, [REQUEST.pack(status.st_ino, BOUND)], [bound.fileno()])
        return node, status

    def tell_renamed(self, names: Iterable[tuple[int, bytes]]) -> None:
        """Tell the home shim about the directories renamed to `names`, skipping those that the guest does not know."""
        for parent, name in names:
            with contextlib.suppress(OSError):
                directory = os.open(name, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=self._nodes.get(parent).fd)
                try:
                    if self._nodes.knows(os.stat(directory)):
                        socket.send_fds(self.channel, [REQUEST.pack(0, RENAMED)], [directory])
                finally:
                    os.close(directory)

    def tell_removed(self, path: bytes) -> None:
        """Have the guest shim look up this path."""
        with contextlib.suppress(ConnectionError):  # `poll` finds that the home shim is gone
            self.channel.send(REQUEST.pack(0, REMOVED) + path)

    def poll(self) -> None:
        """Read one message from `channel`. Raises ConnectionError if the home shim is gone."""
        answer = self.channel.recv(ANSWER.size)
        if not answer:
            raise ConnectionError("the home shim has ended")
        number, kind = ANSWER.unpack(answer)
        self._kinds[number] = kind
        self._due += self._waiting.pop(number, [])

    def take(self) -> list[tuple[int, bytes]]:
        """Take the deferred LOOKUP replies that are ready, as pairs of request id and body."""
        due, self._due = self._due, []
        return due


def _address(directory: int, name: bytes) -> bytes:
    """The address to bind: the full path, which getsockname(2) will report, unless that is too long or stale."""
    path = os.readlink(b"%d" % directory)
    whole = os.path.join(path, name)
    if len(whole) < _ADDRESS_BYTES and os.path.exists(path) and os.path.samestat(os.stat(path), os.stat(directory)):
        return whole
    return b"%d/%s" % (directory, name)


def _bound_kind(path: str) -> int:
    """The type of the socket bound at `path`; 0 if there is none or this user may not write to it."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect(path)  # the bound socket does not notice this
        except OSError as error:
            if error.errno != errno.EPERM:  # EPERM: it accepts only its peer, which may be in the guest
                return socket.SOCK_STREAM if error.errno == errno.EPROTOTYPE else 0
    return socket.SOCK_DGRAM
