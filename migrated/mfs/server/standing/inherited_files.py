"""The regular files that placed jobs inherit, as with `make > log`. They are added to a server that already runs.

The placer passes each open file description to the server. The host looks it up by its number, so it needs no name and
no permission at home. The first open gets the description itself, and its close lets go of it. Further opens, as of
/dev/stdout, open the file anew with the user's rights.

To the host's kernel such a file is another inode than the same file under its name, so nothing of it is cached.
"""

import contextlib
import errno
import mmap
import os
import socket
import struct
from typing import Final

from migrated.mfs.protocol.inode import Inode
from migrated.mfs.server.inode_table import NodeTable
from migrated.mfs.server.shared_descriptions import FILES_MAX, NO_LOG, SharedOffset

_CHANGE: Final = struct.Struct("=QQI?")
"""A file's number, its job, the index of its offset, and whether that is contested.

With a descriptor it adds the file, and without removes it.
"""
_BUFFER_BYTES: Final = 16 << 20
_SO_SNDBUFFORCE: Final = 32


class InheritedFiles:
    """The placer's side. Create it before forking the server, which needs the descriptors in `for_server`."""

    def __init__(self) -> None:
        self._sender, self.receiver = socket.socketpair(type=socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
        with contextlib.suppress(PermissionError):  # a stalled server then refuses further files sooner
            self._sender.setsockopt(socket.SOL_SOCKET, _SO_SNDBUFFORCE, _BUFFER_BYTES)
        self.offsets = memoryview(mmap.mmap(-1, 8 * FILES_MAX)).cast("q")
        self._free = list(range(FILES_MAX))
        self._indexes: dict[int, int] = {}
        self._removed: list[int] = []
        self._last = 0

    @property
    def for_server(self) -> set[int]:
        """The descriptors that the server needs."""
        return {self.receiver.fileno()}

    def add(self, fd: int, *, is_log: bool, is_contested: bool = False, job: int = 0) -> int:
        """Pass a copy of `fd` to the server, and return its number. Never blocks. Raises OSError.

        With `is_log`, sequential writes go through the description's own offset (see shared_descriptions).
        """
        self._send_removals()
        if not self._free:
            raise OSError(errno.EMFILE, f"the jobs on one host have inherited {FILES_MAX} files")
        self.offsets[self._free[-1]] = os.lseek(fd, 0, os.SEEK_CUR) if is_log else NO_LOG
        socket.send_fds(self._sender, [_CHANGE.pack(self._last + 1, job, self._free[-1], is_contested)], [fd])
        self._last += 1
        self._indexes[self._last] = self._free.pop()
        return self._last

    def next_offset(self, number: int) -> int | None:
        """The offset on the host at which a write continues this log; None if the file is not a log."""
        offset = self.offsets[self._indexes[number]]
        return None if offset == NO_LOG else offset

    def remove(self, number: int) -> None:
        """Withdraw a file whose job has left the host, or has never started there. Never blocks."""
        self._removed.append(number)
        self._send_removals()

    def close(self) -> None:
        """Close the descriptors."""
        self._sender.close()
        self.receiver.close()

    def _send_removals(self) -> None:
        with contextlib.suppress(OSError):  # the server has ended; or it is stalled, and a later call tells it
            while self._removed:
                self._sender.send(_CHANGE.pack(self._removed[-1], 0, 0, False))
                self._free.append(self._indexes.pop(self._removed.pop()))


class _Inherited(SharedOffset):
    def __init__(self, fd: int, cell: memoryview, job: int, is_contested: bool) -> None:
        super().__init__(fd, cell)
        self.job, self.is_contested = job, is_contested


class ServedInheritance:
    """The server's side. Call `poll` when `channel` is readable. The working directory must be /proc/self/fd."""

    def __init__(self, files: InheritedFiles, nodes: NodeTable) -> None:
        self.channel = files.receiver
        self.directory = nodes.second(nodes.root)
        self.is_over = False
        """Whether the placer has closed its end."""
        self._offsets = files.offsets
        self._nodes = nodes
        self._by_number: dict[int, Inode] = {}
        self._unopened: dict[Inode, _Inherited] = {}

    def poll(self) -> None:
        """Take over what the placer has added and removed."""
        while True:
            try:
                message, fds, _, _ = socket.recv_fds(self.channel, _CHANGE.size, 1)
            except BlockingIOError:
                return
            if not message:
                self.is_over = True
                return
            number, job, index, is_contested = _CHANGE.unpack(message)
            if fds:
                self._add(number, _Inherited(fds[0], self._offsets[index:], job, is_contested))
            elif (node := self._by_number.pop(number, None)) is not None:
                if (unopened := self.take(node)) is not None:
                    os.close(unopened.fd)
                self._nodes.forget(node.id, 1)

    def lookup(self, name: bytes) -> tuple[Inode, os.stat_result]:
        """Look up a name in `directory`. Raises OSError."""
        self.poll()
        if not name.isdigit() or (node := self._by_number.get(int(name))) is None:
            raise OSError(errno.ENOENT, "no job inherits such a file")
        return self._nodes.again(node)

    def unopened(self, name: bytes) -> Inode | None:
        """The node with this name in `directory`, unless its description has been taken."""
        self.poll()
        node = self._by_number.get(int(name)) if name.isdigit() else None
        return node if node in self._unopened else None

    def take(self, node: Inode) -> _Inherited | None:
        """The description of this node, whose descriptor the caller then owns. None if it has been taken."""
        return self._unopened.pop(node, None)

    def close_ended(self) -> None:
        """Close the files of the jobs that have ended. The host's kernel forgets their nodes only much later."""
        self._nodes.shut_inherited(but=set(self._by_number.values()))

    def _add(self, number: int, description: _Inherited) -> None:
        try:
            node = self._by_number[number] = self._nodes.inherit(description.fd)
        except OSError:  # out of descriptors: the job does not find the file, and so runs at home
            os.close(description.fd)
        else:
            self._unopened[node] = description
