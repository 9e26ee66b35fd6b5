"""Locks by flock(2) that a file server holds for the guest, each by a description opened for it.

When the process comes home it gets this description as its open file: there is no other way to hand such a lock over.
So it is opened among the mounts of home, not among the server's own: a process could not migrate with such a file.
"""

from __future__ import annotations

import fcntl
import os
import stat
from typing import Final

from migrated.core.file_locks import NONE, READ, WRITE
from migrated.mfs.protocol.fuse_structs import LockIn
from migrated.mfs.server.open_file import OpenFile

_WORDS: Final = {READ: fcntl.LOCK_SH, WRITE: fcntl.LOCK_EX, NONE: fcntl.LOCK_UN}
_CAREFUL: Final = os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC


class Flocks:
    """All of one connection.  `home`: descriptor of the root directory among home's mounts, -1 for the server's own."""

    def __init__(self, home: int) -> None:
        self._home = home
        self._held: dict[OpenFile, tuple[int, int]] = {}  # the descriptor, and the PID of who took the lock

    def holders(self) -> dict[int, int]:
        """The descriptors that hold locks, and the PID of who took each."""
        return dict(self._held.values())

    def adopt(self, file: OpenFile, lock: LockIn, fd: int) -> None:
        """Go on holding a lock that the description behind `fd` has already.  Owns `fd`."""
        self.released(file)
        self._held[file] = fd, lock.pid

    def change(self, file: OpenFile, lock: LockIn) -> None:
        """Take, convert or give back, without waiting.  Raises OSError, EAGAIN for a lock that somebody else has; a
        conversion that fails costs the lock, as it does in the kernel.
        """
        fd, _ = self._held.pop(file, (-1, 0))
        if lock.type != NONE:
            fd = fd if fd >= 0 else self._open_again(file)
            try:
                fcntl.flock(fd, _WORDS[lock.type] | fcntl.LOCK_NB)
            except OSError:
                os.close(fd)
                raise
            self._held[file] = fd, lock.pid
        elif fd >= 0:
            fcntl.flock(fd, fcntl.LOCK_UN)  # whoever else has the description
            os.close(fd)

    def released(self, file: OpenFile) -> None:
        """An open file is closed for good."""
        fd, _ = self._held.pop(file, (-1, 0))
        if fd >= 0:
            os.close(fd)

    def close(self) -> None:
        """Give back everything."""
        for file in list(self._held):
            self.released(file)

    def _open_again(self, file: OpenFile) -> int:
        mode = fcntl.fcntl(file.fd, fcntl.F_GETFL) & os.O_ACCMODE
        if self._home >= 0:
            try:
                path = os.readlink(str(file.fd))  # the working directory is /proc/self/fd
                fd = os.open(path.lstrip("/"), mode | _CAREFUL, dir_fd=self._home)
            except OSError:
                fd = -1  # deleted, renamed, or not to be opened twice
            if fd >= 0:
                status = os.fstat(fd)
                if (status.st_dev, status.st_ino) == file.node.key and stat.S_ISREG(status.st_mode):
                    return fd
                os.close(fd)
        return os.open(str(file.fd), mode | os.O_CLOEXEC)
