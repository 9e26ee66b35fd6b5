"""Finds the names whose changes inotify reports completely, so that the check before a job need not compare them.

A name qualifies if it is on a local file system, and both its directory and its inode are watched. The watch on the
inode reports changes through other hard links. A regular file must also be an installed one, since no event reports a
store to a shared mapping. The working directory must be /proc/self/fd.
"""

import os
import select
import stat
from collections.abc import Callable

from migrated.linux.disks.file_systems import file_system_of
from migrated.linux.procfs import open_own_mountinfo
from migrated.mfs.protocol.inode import Inode
from migrated.mfs.server.caching.attr_leases import is_settled
from migrated.mfs.server.caching.file_watches import FileWatches
from migrated.probe.file_users import is_installed


class ReportedNames:
    """`watch_directory` adds the watch for a directory, and says if it could."""

    def __init__(self, files: FileWatches, watch_directory: Callable[[Inode], bool]) -> None:
        self._files, self._watch_directory = files, watch_directory
        self._mounts = open_own_mountinfo("..")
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

    def covers(self, directory: Inode, node: Inode, status: os.stat_result) -> bool:
        """Whether each change of this name and of its inode is reported from now on."""
        if node.kind == stat.S_IFDIR:
            return self.covers_directory(directory) and self.covers_directory(node)
        if status.st_dev != directory.key[0] or not is_settled(status):
            return False
        try:
            is_system = node.kind == stat.S_IFREG and is_installed(f"{os.readlink(str(directory.fd))}/", status)
        except OSError:
            return False
        is_fixed = is_system or node.kind == stat.S_IFLNK
        return is_fixed and self.covers_directory(directory) and self._files.covers(node, status)
