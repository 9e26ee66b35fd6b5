"""The tables that the sessions of all compiler jails share."""

from __future__ import annotations

import itertools
import os
from typing import Final

from migrated.mfs.modes import ServerConfig
from migrated.mfs.protocol.inode import Inode
from migrated.mfs.server.dir_lease_table import DirLeaseTable
from migrated.mfs.server.inode_table import NodeTable
from migrated.mfs.server.open_file import ServedFile
from migrated.mfs.server.shared.journal import ReplyJournal
from migrated.mfs.server.shared.watch import HostCache, SharedWatch
from migrated.mfs.server.standing.leases import LONG_LEASE_S, StandingLeases
from migrated.mfs.server.standing.mapped_files import MappedForWriting
from migrated.mfs.server.standing.order import StandingOrder

READERS_MAX: Final = 2048
"""Beyond this the oldest is closed, and opened again by its name if it is read."""
_READER: Final = 1 << 35
"""Added to a node's id, it is the handle of the node's shared reader.  No other handle has this bit alone."""
_FDS_PER_LINK: Final = 32


def reader_handle(node_id: int) -> int:
    """The key of a file in `SharedTables.readers`."""
    return _READER | node_id


class SharedTables:
    """Takes ownership of `root_fd`.  Raises OSError if the user has no inotify instance left."""

    def __init__(self, root_fd: int, options: ServerConfig, mapped: MappedForWriting | None) -> None:
        self.nodes = NodeTable(root_fd, options.max_fds, first_id=options.first_id)
        self.leases = StandingLeases(self.nodes, options.cache_s)
        self.leases.serve_compilers()
        self.leases.mapped = mapped
        self.journal = ReplyJournal()
        self.watch = SharedWatch(options.cache_s, self.leases, self.journal)
        self.readers: dict[int, ServedFile] = {}
        """The stable files.  Any job may open one unseen, so it stays open while a host knows it."""
        self._root_ids = options.first_id, self.nodes.root.id
        self._numbers = itertools.count()
        self._forget_watch, self.nodes.on_forget = self.nodes.on_forget, self._forget

    @property
    def descriptors(self) -> int:
        """About how many the readers and the links hold."""
        return len(self.readers) + sum(len(host.files) + _FDS_PER_LINK for host in self.watch.hosts)

    def add_host(self, order: StandingOrder) -> HostCache:
        """Begin to track a new link's host."""
        dir_leases = DirLeaseTable(self.watch.fd, LONG_LEASE_S, owns_fd=False)
        self.watch.current = host = HostCache(next(self._numbers), order, dir_leases, dict.fromkeys(self._root_ids, 0))
        self.watch.hosts.append(host)
        return host

    def remove_host(self, host: HostCache) -> None:
        """Close its files, and let go of the nodes that only it has known."""
        self.watch.hosts.remove(host)
        while host.files:
            self._close(host.files.popitem()[1])
        for node_id, count in host.lookups.items():
            if count:
                self.nodes.forget(node_id, count)

    def add_reader(self, file: ServedFile) -> None:
        """Take over a session's open file."""
        self._close_reader(file.node.id)
        if len(self.readers) >= READERS_MAX:
            self._close_reader(next(iter(self.readers.values())).node.id)
        self.readers[reader_handle(file.node.id)] = file

    def descriptor_of(self, node: Inode) -> int:
        """The descriptor of one of the node's open files; -1 if it has none."""
        if (reader := self.readers.get(reader_handle(node.id))) is not None:
            return reader.fd
        return next((file.fd for host in self.watch.hosts for file in host.files.values() if file.node is node), -1)

    def _forget(self, node_id: int) -> None:
        self._forget_watch(node_id)
        self._close_reader(node_id)

    def _close_reader(self, node_id: int) -> None:
        if (file := self.readers.pop(reader_handle(node_id), None)) is not None:
            self._close(file)

    def _close(self, file: ServedFile) -> None:
        os.close(file.fd)
        file.node.handles -= 1
        if file.node.used_fd == file.fd:
            file.node.used_fd = self.descriptor_of(file.node) if file.node.handles else -1
