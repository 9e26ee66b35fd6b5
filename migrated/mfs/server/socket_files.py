"""Unix sockets that somebody at home has bound, where processes of the guest can find them.

The kernel finds a unix address by the inode behind its path.  So before the guest's kernel hears of such a socket, the
guest's shim binds one of its own, a door, to the same inode: the answer to LOOKUP waits for that.  It binds by making a
node with the number of the door in a directory that has no other purpose; the answer is the socket's own node.

Below that directory there are all others of home once more, without anything in them.  There the shim binds the sockets
at which the guest itself has listened when it left, so that they have the names and the inodes that they had.

Where the guest binds a socket a real one is bound at home, and handed to the home shim: the guest may listen there.

On the same way the shims hear of directories that home has renamed.  Who works in one is told by his kernel where he
is, and that learns the new name only when somebody asks for it.
"""

from __future__ import annotations

import contextlib
import errno
import os
import socket
import struct
from collections.abc import Iterable
from typing import Final

from migrated.mfs.protocol.inode import Node
from migrated.mfs.server.inode_table import NodeTable

SOCKET: Final = 0o140000
_DIRECTORY_KIND, _LINK_KIND = 0o040000, 0o120000
_SHADOWS_MAX: Final = 1024
_ADDRESS_BYTES: Final = 108
BOUND_NAME_MAX: Final = _ADDRESS_BYTES - 12
"""The directory's descriptor needs some room, too."""
DIRECTORY: Final = b".openmosix-sockets"
"""Name of that directory in the root."""
REQUEST: Final = struct.Struct("=QI")
"""To the home shim: number of the door, and the type of its socket, 0 when there is to be none any more.  With it comes
a descriptor (O_PATH) of the socket's file.
"""
BOUND: Final = 1 << 16
"""In place of the type: the descriptor is that of a socket that the guest has bound, the number that of its file."""
RENAMED: Final = 2 << 16
"""In place of the type: the descriptor is that of a directory which the guest knows by another name."""
FOR_DATAGRAMS: Final = 0o1000
"""A bit in the mode of a socket that the guest makes (S_ISVTX, which has no meaning there): it is for datagrams."""
ANSWER: Final = struct.Struct("=QI")
"""From the home shim: number and type of a door as it is now, 0 when there is none."""


class Doors:
    """Those of one connection.  `channel` (SOCK_SEQPACKET, owned) leads to the home shim."""

    def __init__(self, channel: socket.socket, nodes: NodeTable) -> None:
        self.channel = channel
        self.directory = nodes.second(nodes.root)
        self._nodes = nodes
        self._shadows = {self.directory.id}
        self._kinds: dict[int, int] = {}
        self._waiting: dict[int, list[tuple[int, bytes]]] = {}
        self._due: list[tuple[int, bytes]] = []

    def is_ready(self, unique: int, node: Node, entry: bytes) -> bool:
        """Whether a LOOKUP that has found a socket may be answered now, by `entry`; else `take` will have that."""
        kind = _bound_kind(self._nodes.path(node.id))
        if node.id not in self._waiting:
            if kind == self._kinds.get(node.id, 0):
                return True
            self._waiting[node.id] = []
            socket.send_fds(self.channel, [REQUEST.pack(node.id, kind)], [self._nodes.get(node.id).fd])
        self._waiting[node.id].append((unique, entry))
        return False

    def has(self, directory: Node) -> bool:
        """Whether sockets are bound in this directory instead of being made there."""
        return directory.id in self._shadows

    def lookup(self, directory: Node, name: bytes) -> tuple[Node, os.stat_result]:
        """What is found there: directories and links, counted once more.  Raises OSError."""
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

    def made(self, directory: Node, name: bytes) -> tuple[Node, os.stat_result]:
        """The node to which the door of this name, or a socket of the guest, is bound, counted once more.

        Raises OSError.
        """
        if directory is self.directory and name.isdigit() and int(name) in self._waiting:
            return self._nodes.again(self._nodes.get(int(name)))
        node, status = self._nodes.lookup(directory, name)
        if node.kind != SOCKET or node.id in self._kinds:
            self._nodes.forget(node.id, 1)
            raise OSError(errno.EACCES, "no door was asked for")
        self._kinds[node.id] = socket.SOCK_STREAM
        return node, status

    def bind(self, parent: Node, name: bytes, mode: int) -> tuple[Node, os.stat_result]:
        """Make a socket's file by binding one, and count one lookup.  Raises OSError."""
        kind = socket.SOCK_DGRAM if mode & FOR_DATAGRAMS else socket.SOCK_STREAM
        with socket.socket(socket.AF_UNIX, kind) as bound:
            os.fchmod(bound.fileno(), mode & 0o7777 & ~FOR_DATAGRAMS)
            bound.bind(_address(parent.fd, name))
            node, status = self._nodes.lookup(parent, name)
            self._kinds[node.id] = kind
            socket.send_fds(self.channel, [REQUEST.pack(status.st_ino, BOUND)], [bound.fileno()])
        return node, status

    def tell_renamed(self, names: Iterable[tuple[int, bytes]]) -> None:
        """Home has given these names to directories (see Watch); what the guest does not know is not told."""
        for parent, name in names:
            with contextlib.suppress(OSError):
                directory = os.open(name, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=self._nodes.get(parent).fd)
                try:
                    if self._nodes.knows(os.stat(directory)):
                        socket.send_fds(self.channel, [REQUEST.pack(0, RENAMED)], [directory])
                finally:
                    os.close(directory)

    def look(self) -> None:
        """`channel` has something to say.  Raises ConnectionError when the home shim is gone."""
        answer = self.channel.recv(ANSWER.size)
        if not answer:
            raise ConnectionError("the home shim has ended")
        number, kind = ANSWER.unpack(answer)
        self._kinds[number] = kind
        self._due += self._waiting.pop(number, [])

    def take(self) -> list[tuple[int, bytes]]:
        """The answers that had to wait and are due now: the request's number, and the body."""
        due, self._due = self._due, []
        return due


def _address(directory: int, name: bytes) -> bytes:
    """By which to bind a socket there: its whole path, as the socket will tell it, unless it is too long or untrue."""
    path = os.readlink(b"%d" % directory)
    whole = os.path.join(path, name)
    if len(whole) < _ADDRESS_BYTES and os.path.exists(path) and os.path.samestat(os.stat(path), os.stat(directory)):
        return whole
    return b"%d/%s" % (directory, name)


def _bound_kind(path: str) -> int:
    """The type of the socket bound there; 0 for none, or none that this user may write to."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as asking:
        try:
            asking.connect(path)  # says nothing to anybody
        except OSError as error:
            if error.errno != errno.EPERM:  # it hears its own peer only, who may be of the guest
                return socket.SOCK_STREAM if error.errno == errno.EPROTOTYPE else 0
    return socket.SOCK_DGRAM
