"""Closes what a standing server keeps open for later jobs while it has none, so that a file system can be unmounted.

The host keeps its cache.  The descriptors are opened again before the next job makes a request, and a name that has
changed meanwhile is invalidated as usual.  Only the root mount's directories and root's files there stay open.
"""

import contextlib
import os

from migrated.linux.cached_stat import mount_id_at
from migrated.mfs.protocol.inode import Inode
from migrated.mfs.server.open_file import ServedFile
from migrated.mfs.server.session import ServerSession
from migrated.mfs.server.standing.compiler_handles import ALL_JOBS, CompilerHandles
from migrated.mfs.server.standing.leases import StandingLeases


class IdleFiles:
    """Those of one connection."""

    def __init__(self, session: ServerSession, leases: StandingLeases) -> None:
        self._session, self._leases = session, leases
        self._nodes: dict[Inode, None] = {}
        """Each comes before its directory."""
        self._readers: set[Inode] = set()
        self._counts = (-1, -1)

    def follow(self, handles: CompilerHandles | None, *, is_idle: bool) -> None:
        """Call this after each wake-up, before the invalidations are sent.  `handles`: those of a compiler jail."""
        if is_idle and self._counts != self._count():
            self._close(handles)
            self._counts = self._count()
        elif self._leases.is_paused and not is_idle:
            self._reopen(handles)
            self._counts = (-1, -1)
        self._leases.is_paused = is_idle  # a check would open directories

    def _count(self) -> tuple[int, int]:
        return len(self._session.files), self._session.nodes.descriptors

    def _close(self, handles: CompilerHandles | None) -> None:
        root_mount = mount_id_at(self._session.nodes.root.fd)
        for file in list(self._session.files.values()):
            if file.node.has_open_lease and not _may_stay(file, root_mount):
                self._leases.dropped(file.node)  # the proxy then releases it
            elif handles is not None and file.job == ALL_JOBS and not _may_stay(file, root_mount):
                handles.close_reader(file.node.id, ALL_JOBS)
                self._readers.add(file.node)
        if self._session.inherited is not None:
            self._session.inherited.close_ended()
        self._nodes |= dict.fromkeys(self._session.nodes.shut_outside(root_mount))

    def _reopen(self, handles: CompilerHandles | None) -> None:
        nodes = self._session.nodes
        for node in filter(self._is_in_place, reversed(self._nodes)):
            with contextlib.suppress(OSError):  # it has changed after all
                nodes.get(node.id)
        for node in filter(self._is_in_place, self._readers):
            with contextlib.suppress(OSError):  # a job's own read will get the error
                if handles is not None and handles.find_reader(node, ALL_JOBS) is None:
                    handles.open_reader(node, ALL_JOBS)
        self._nodes.clear()
        self._readers.clear()

    def _is_in_place(self, node: Inode) -> bool:
        nodes = self._session.nodes
        if nodes.known(node.id) is None or node.parent is None or node.parent.fd < 0:
            return False
        if node.parent.id in nodes.automount_maps and not _is_listed(node.parent, node.name):
            return False
        return nodes.status_at(node.parent.id, node.name, node) is not None


def _is_listed(directory: Inode, name: bytes) -> bool:
    try:
        return name in os.listdir(b"%d" % directory.fd)
    except OSError:  # its automounter has ended
        return False


def _may_stay(file: ServedFile, root_mount: int) -> bool:
    try:
        return mount_id_at(file.fd) == root_mount and os.fstat(file.fd).st_uid == 0
    except OSError:  # its file system has failed
        return False
