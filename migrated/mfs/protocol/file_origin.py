"""Where and how a file was when the file server opened it.  The working directory must be /proc/self/fd."""

import errno
import os
import stat
from typing import NamedTuple


class FileOrigin(NamedTuple):
    """`key`: its device and inode number."""

    path: bytes
    key: tuple[int, int]
    version: tuple[int, ...]

    @classmethod
    def of(cls, fd: int) -> FileOrigin | None:
        """None if the file has no name.  Raises OSError."""
        if not (status := os.stat(fd)).st_nlink:
            return None
        try:
            path = path_of(fd)
        except OSError as error:
            if error.errno != errno.ENAMETOOLONG:
                raise
            path = b""  # it is then never known to be intact
        return cls(path, (status.st_dev, status.st_ino), version_of(status))

    def is_intact(self) -> bool:
        """Whether the path is known to lead to the same file, unchanged."""
        try:
            status = os.lstat(self.path)
        except OSError:
            return False
        return (status.st_dev, status.st_ino) == self.key and version_of(status) == self.version


def path_of(fd: int) -> bytes:
    """The path that the file has now.  Raises OSError."""
    return os.readlink(b"%d" % fd)


def version_of(status: os.stat_result) -> tuple[int, ...]:
    """The ctime alone would miss a change within the same tick of the kernel's clock.

    The names in a directory do not count: a job may list one in which others work.
    """
    if stat.S_ISDIR(status.st_mode):
        return status.st_mode, status.st_uid, status.st_gid
    return status.st_ctime_ns, status.st_mtime_ns, status.st_size, status.st_nlink, status.st_mode
