"""Lets go of the files and directories that have been removed at home.

The server's descriptor keeps such an inode alive: its space is not freed, and its watchers get no IN_DELETE_SELF. Only
the host's kernel knows whether a job still uses it, for example as its working directory. So the host is asked to look
up the old name. Its kernel then drops that name, and forgets the inode as soon as no job uses it.

Invalidating the name is not enough. An expired name stays in the kernel's cache, and one that is dropped at once may
by then belong to a new directory, in which getcwd(2) would fail. Only in a removed directory can there be no new one.
`now` is in monotonic seconds.
"""

import os
import stat
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Final

from migrated.mfs.protocol.fuse_wire import invalidate_name
from migrated.mfs.protocol.inode import Inode
from migrated.mfs.protocol.invalidation_order import forget_wanted
from migrated.mfs.server.caching.attr_leases import Slot, slot_of
from migrated.mfs.server.inode_table import NodeTable

_PERIOD_S: Final = 1.0
"""Interval at which the displaced inodes are checked, since no watch may cover their new names."""


@dataclass(slots=True)
class _Displaced:
    """An inode with a descriptor that has lost the name `slot`.

    `told` is the path that the host was asked to look up. That lookup can miss the inode, as when its directory goes
    too. So it is repeated when the path changes, and at `again_s`, after a `pause_s` that doubles.
    """

    slot: Slot
    told: bytes = b""
    again_s: float = 0.0
    pause_s: float = _PERIOD_S

    def is_to_tell(self, path: bytes, now: float) -> bool:
        if is_due := path != self.told or now >= self.again_s:
            self.told, self.again_s, self.pause_s = path, now + self.pause_s, 2 * self.pause_s
        return is_due


class RemovedNodes:
    """Set `look_up` to a function that makes the host look up a path, after all earlier invalidations."""

    def __init__(self, nodes: NodeTable) -> None:
        self.look_up: Callable[[bytes], None] | None = None
        self._nodes = nodes
        self._displaced: dict[int, _Displaced] = {}
        """By node id, until the host forgets the inode or finds it under another name."""
        self._due_s = 0.0

    def lost(self, slots: Collection[Slot] | None) -> None:
        """These names were removed, renamed or replaced at home. None stands for any name."""
        if self.look_up is not None and (held := self._nodes.held_at(slots)):
            self._displaced.update((node.id, _Displaced(slot_of(node))) for node in held)
            self._due_s = 0.0

    def wait_s(self, now: float) -> float | None:
        """Seconds until `poll` has work; None if it has none."""
        return max(0.0, self._due_s - now) if self._displaced else None

    def is_due(self, now: float) -> bool:
        """Whether `poll` has work."""
        return bool(self._displaced) and now >= self._due_s

    def poll(self, now: float) -> tuple[bytes, list[bytes]]:
        """Returns the messages for the proxy, and the paths for `look_up`. Blocks as long as stat(2) does."""
        self._due_s = now + _PERIOD_S
        messages, paths = bytearray(), []
        for node_id, displaced in list(self._displaced.items()):
            node = self._nodes.known(node_id)
            if node is None or (fd := max(node.fd, node.used_fd)) < 0 or self._is_found(node, fd, displaced.slot):
                del self._displaced[node_id]
            elif _is_removed(fd) or not (node.handles or node.kind == stat.S_IFDIR):
                if (path := self._path_of(node)) is None or not displaced.is_to_tell(path, now):
                    continue
                messages += forget_wanted(node_id)
                if path:
                    paths.append(path)
                else:
                    messages += invalidate_name(*slot_of(node), expire_only=False)
        return bytes(messages), list(dict.fromkeys(paths))

    def _path_of(self, node: Inode) -> bytes | None:
        """Its path on the host. Empty if its directory has been removed, and None if the host has forgotten that."""
        try:
            fd = self._nodes.get(slot_of(node)[0]).fd
            return b"" if _is_removed(fd) else os.path.join(os.readlink(b"%d" % fd), node.name)
        except OSError:
            return None

    def _is_found(self, node: Inode, fd: int, lost: Slot) -> bool:
        """Whether the host knows the inode under a name that it has at home."""
        if _is_removed(fd):
            return False
        if slot_of(node) != lost:
            return True
        try:
            return node.is_like(os.stat(node.name, dir_fd=self._nodes.get(slot_of(node)[0]).fd, follow_symlinks=False))
        except OSError:
            return False


def _is_removed(fd: int) -> bool:
    try:
        return not os.stat(fd).st_nlink
    except OSError:  # ESTALE on a network file system
        return True
