"""Tells the home shim about directories that are renamed or removed at home; see resources/directories.

Each message is a path, or has a descriptor of the directory attached.  The server also has an empty special directory,
in which the guest shim creates the O_TMPFILE files of a body again.
"""

import contextlib
import os
import socket
from collections.abc import Iterable
from typing import Final

from migrated.mfs.server.inode_table import NodeTable

DIRECTORY: Final = b".openmosix-sockets"
"""The name of the special directory in the root."""
PATH_BYTES: Final = 4096


class DirectoryNotices:
    """Takes ownership of `channel`, a SOCK_SEQPACKET socket to the home shim."""

    def __init__(self, channel: socket.socket, nodes: NodeTable) -> None:
        self.channel = channel
        self.directory = nodes.second(nodes.root)
        self._nodes = nodes

    def tell_renamed(self, names: Iterable[tuple[int, bytes]]) -> None:
        """Tell the home shim about the directories renamed to `names`, skipping those that the guest does not know."""
        for parent, name in names:
            with contextlib.suppress(OSError):
                directory = os.open(name, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=self._nodes.get(parent).fd)
                try:
                    if self._nodes.knows(os.stat(directory)):
                        socket.send_fds(self.channel, [name], [directory])
                finally:
                    os.close(directory)

    def tell_removed(self, path: bytes) -> None:
        """Have the guest shim look up this path."""
        with contextlib.suppress(ConnectionError):  # `poll` finds that the home shim is gone
            self.channel.send(path)

    def poll(self) -> None:
        """Call this when `channel` is readable.  Raises ConnectionError, since the home shim sends nothing."""
        raise ConnectionError("the home shim has ended")
