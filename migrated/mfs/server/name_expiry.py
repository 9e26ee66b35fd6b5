"""Making the guest's kernel look a name up again, with or without FUSE_EXPIRE_ONLY.

Linux 6.1 ignores that flag and unhashes the dentry at once: getcwd(2) fails below it, open files show as deleted, and
mounts on it are detached.  Newer kernels do the same at the next lookup, but only if the name has really changed.  So
on 6.1 the name of a directory or an open file is left alone while it still leads to the same inode.
Source: fuse_reverse_inval_entry in fs/fuse/dir.c.
"""

from __future__ import annotations

import os
import stat

from migrated.mfs.protocol.fuse_wire import ask_for_name
from migrated.mfs.server.inode_table import NodeTable


class NameExpiry:
    """For one connection.  `has_expire_only` is set from the kernel's FUSE_INIT."""

    def __init__(self, nodes: NodeTable) -> None:
        self.has_expire_only = True
        self._nodes = nodes

    def message(self, directory: int, name: bytes, node_id: int) -> bytes:
        """What to send when `name`, which the kernel has cached as `node_id`, may have changed; can be empty."""
        if not self.has_expire_only and self._is_in_use_and_unchanged(directory, name, node_id):
            return b""
        return ask_for_name(directory, name, expire_only=self.has_expire_only)

    def _is_in_use_and_unchanged(self, directory: int, name: bytes, node_id: int) -> bool:
        node = self._nodes.known(node_id)
        if node is None or not (node.handles or node.kind == stat.S_IFDIR):
            return False
        try:
            return node.is_like(os.stat(name, dir_fd=self._nodes.get(directory).fd, follow_symlinks=False))
        except OSError:  # the kernel's own lookup would fail as well
            return False
