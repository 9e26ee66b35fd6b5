"""Finds the file that a body is about to map among the open files of its file server.  Only reads /proc."""

import contextlib
import os
import stat
from collections import defaultdict
from typing import Final

from migrated.linux.cached_stat import stat_cached
from migrated.probe.file_users import FileKey, open_files
from migrated.probe.paths import read_path

_NEAR: Final = sorted(range(-8, 16), key=abs)
"""A file that the server has just opened mostly has about the descriptor number of the file before it."""


class ServerFiles:
    """Those of the file server `pid`.  It remembers where they were, so that few lookups have to read them all."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self._by_inode: dict[int, dict[FileKey, str]] = {}
        self._last_fd = 0

    def find(self, inode: int, name: str) -> dict[FileKey, str]:
        """The file with this inode number and name, or else all with the number, each with a link to it in /proc."""
        near = (f"/proc/{self.pid}/fd/{self._last_fd + step}" for step in _NEAR)
        guesses = (_if_named(link, inode, name) for link in (*self._by_inode.get(inode, {}).values(), *near))
        if not (found := next(filter(None, guesses), {})):
            self._by_inode = defaultdict(dict)
            for file, link in open_files(self.pid).items():
                self._by_inode[file[1]][file] = link
            found = self._by_inode[inode]
        for link in found.values():
            self._last_fd = int(os.path.basename(link))
        return found


def _if_named(link: str, inode: int, name: str) -> dict[FileKey, str]:
    """The name tells apart the files of two file systems that have the same inode number."""
    with contextlib.suppress(OSError):  # there is no such descriptor
        status, is_open = stat_cached(link), os.lstat(link).st_mode & (stat.S_IRUSR | stat.S_IWUSR)
        if is_open and status.st_ino == inode and read_path(link) == name:
            return {(status.st_dev, inode): link}
    return {}
