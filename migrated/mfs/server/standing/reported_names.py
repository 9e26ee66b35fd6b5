"""Finds the names whose changes inotify reports completely, so that the check before a job need not compare them.

A name qualifies if it is on a local file system, and both its directory and its inode are watched. The watch on the
inode reports changes through other hard links. A regular file must also be an installed one, since no event reports a
store to a shared mapping. The working directory must be /proc/self/fd.
"""

from __future__ import annotations

import contextlib
import os
import select
import stat
from collections.abc import Callable
from typing import Final

from migrated.linux import fs_syscalls
from migrated.linux.disks.file_systems import file_system_of
from migrated.linux.fs_syscalls import ATTRIB, CLOSE_WRITE, MODIFY
from migrated.linux.procfs import open_own_mountinfo
from migrated.mfs.protocol.inode import Inode
from migrated.mfs.server.caching.attr_leases import is_settled
from migrated.probe.file_users import is_installed

MAX_FILES: Final = 1024
"""Further files are compared. Each watch counts against the user's fs.inotify.max_user_watches."""
_EVENTS: Final = ATTRIB | MODIFY | CLOSE_WRITE | 0x12000000  # IN_MASK_CREATE, IN_DONT_FOLLOW


class ReportedNames:
    """Adds watches to the inotify descriptor `fd`. `watch_directory` adds one for a directory, and says if it could."""

    def __init__(self, fd: int, watch_directory: Callable[[Inode], bool]) -> None:
        self._fd, self._watch_directory = fd, watch_directory
        self._nodes: dict[int, int] = {}  # by watch descriptor
        self._watches: dict[int, int] = {}  # by node id
        proc_fd = os.open("..", os.O_PATH | os.O_CLOEXEC)
        try:
            self._mounts = open_own_mountinfo(proc_fd)
        finally:
            os.close(proc_fd)
        self._poller = select.poll()
        self._poller.register(self._mounts, select.POLLPRI)

    def close(self) -> None:
        """Close the mount table."""
        self._mounts.close()

    def takes_mount_change(self) -> bool:
        """Whether anything was mounted or unmounted since the last call. inotify does not report that."""
        return bool(self._poller.poll(0))

    def covers_directory(self, directory: Inode) -> bool:
        """Whether each change of the directory's names and attributes is reported from now on."""
        try:
            return file_system_of(directory.fd).is_watched and self._watch_directory(directory)
        except OSError:
            return False

    def covers(self, directory: Inode, name: bytes, node: Inode, status: os.stat_result) -> bool:
        """Whether each change of this name and of its inode is reported from now on."""
        if node.kind == stat.S_IFDIR:
            return self.covers_directory(directory) and self.covers_directory(node)
        if len(self._nodes) >= MAX_FILES or status.st_dev != directory.key[0] or not is_settled(status):
            return False
        try:
            is_system = node.kind == stat.S_IFREG and is_installed(f"{os.readlink(str(directory.fd))}/", status)
            if not (is_system or node.kind == stat.S_IFLNK) or not self.covers_directory(directory):
                return False
            number = fs_syscalls.inotify_add_watch(self._fd, f"{directory.fd}/{os.fsdecode(name)}", _EVENTS)
        except OSError:  # the user may not read it, or has no watches left
            return False
        self._nodes[number], self._watches[node.id] = node.id, number
        return True

    def node_of(self, number: int) -> int | None:
        """The id of the file that has this watch."""
        return self._nodes.get(number)

    def forget(self, node_id: int) -> None:
        """Remove the watch of a file, if it has one."""
        if (number := self._watches.pop(node_id, None)) is not None:
            del self._nodes[number]
            with contextlib.suppress(OSError):  # the file is gone, and its watch with it
                fs_syscalls.inotify_rm_watch(self._fd, number)
