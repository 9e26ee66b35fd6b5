"""inotify watches on the files, symbolic links and directories that the host may have cached.

The watch on a directory reports only the changes that are made through that directory. It misses one through another
hard link, through a bind mount of the file, or through a descriptor whose name is gone.
It also misses the new size and times of a subdirectory. So that is watched here too, until the job enters it.
The working directory must be /proc/self/fd.
"""

import contextlib
import os
import stat
from typing import Final

from migrated.linux import fs_syscalls
from migrated.linux.fs_syscalls import ATTRIB, MODIFY
from migrated.mfs.protocol.inode import Inode
from migrated.mfs.server.caching.attr_leases import version_of
from migrated.mfs.server.caching.own_change import NAME_EVENTS

MAX_FILES: Final = 1 << 20
_MASK_CREATE, _DONT_FOLLOW = 0x1000_0000, 0x0200_0000


class FileWatches:
    """Adds watches to the inotify descriptor `fd`, which report `events` besides the changes."""

    def __init__(self, fd: int, events: int) -> None:
        self._fd, self._events = fd, events | ATTRIB | MODIFY | _MASK_CREATE
        self._nodes: dict[int, Inode] = {}  # by watch descriptor
        self._watches: dict[int, int] = {}  # by node id

    def covers(self, node: Inode, status: os.stat_result) -> bool:
        """Watch the file, and return whether each change after `status` is reported."""
        if node.id in self._watches:
            return True
        if len(self._nodes) >= MAX_FILES or (place := _place_of(node)) is None:
            return False
        path, follows = place
        events = NAME_EVENTS | _MASK_CREATE if node.kind == stat.S_IFDIR else self._events
        try:
            number = fs_syscalls.inotify_add_watch(self._fd, path, events | (0 if follows else _DONT_FOLLOW))
        except OSError:  # the user may not read it, or has no watches left
            return False
        self._nodes[number], self._watches[node.id] = node, number
        if (present := present_status(node)) is not None:
            return version_of(present) == version_of(status)
        self.forget(node.id)
        return False

    def node_of(self, number: int) -> Inode | None:
        """The file that has this watch."""
        return self._nodes.get(number)

    def hand_over(self, number: int) -> None:
        """Leave this watch, if it is one of these, to a caller that has widened it."""
        if (node := self._nodes.pop(number, None)) is not None:
            del self._watches[node.id]

    def forget(self, node_id: int) -> None:
        """Remove the watch of a file, if it has one."""
        if (number := self._watches.pop(node_id, None)) is not None:
            del self._nodes[number]
            with contextlib.suppress(OSError):  # the file is gone, and its watch with it
                fs_syscalls.inotify_rm_watch(self._fd, number)


def present_status(node: Inode) -> os.stat_result | None:
    """The attributes of a node; None if it is gone, or if something would have to be opened for that."""
    if (place := _place_of(node)) is not None:
        with contextlib.suppress(OSError):
            return status if node.is_like(status := os.stat(place[0], follow_symlinks=place[1])) else None
    return None


def _place_of(node: Inode) -> tuple[str, bool] | None:
    """A path of the file, and whether that is a link in /proc."""
    if (fd := max(node.fd, node.used_fd)) >= 0:
        return str(fd), True
    if node.parent is None or node.parent.fd < 0:
        return None
    return f"{node.parent.fd}/{os.fsdecode(node.name)}", False
