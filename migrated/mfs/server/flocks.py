"""The flock(2) locks that a file server holds for its guest, each on an open file description of its own.

When the process returns home it receives that description as its open file, the only way to hand such a lock over. The
file is therefore opened through home's mounts (see home_mounts). One that is open for writing is not opened again,
since a watcher would take the unlock for its close.
"""

import fcntl
import os
from typing import Final

from migrated.core.file_locks import NONE, READ, WRITE
from migrated.mfs.protocol.fuse_structs import LockIn
from migrated.mfs.server.home_mounts import HomeMounts
from migrated.mfs.server.open_file import ServedFile

_OPERATIONS: Final = {READ: fcntl.LOCK_SH, WRITE: fcntl.LOCK_EX, NONE: fcntl.LOCK_UN}


class Flocks:
    """The flock locks of one connection."""

    def __init__(self, home: HomeMounts) -> None:
        self._home = home
        self._held: dict[ServedFile, tuple[int, int]] = {}  # the descriptor, and the PID that took the lock

    def holders(self) -> dict[int, int]:
        """The PID that took each lock, by the descriptor that holds it."""
        return dict(self._held.values())

    def descriptor_of(self, file: ServedFile) -> int | None:
        """The descriptor that holds the lock of this open file, if it has one."""
        return self._held.get(file, (None, 0))[0]

    def adopt(self, file: ServedFile, lock: LockIn, fd: int) -> None:
        """Take over a lock that `fd` already holds. Takes ownership of `fd`."""
        self.released(file)
        self._held[file] = fd, lock.pid

    def change(self, file: ServedFile, lock: LockIn) -> None:
        """Acquire, convert or release a lock without waiting.

        Raises OSError, EAGAIN on a conflict. A failed conversion loses the lock, as it does in the kernel.
        """
        if file.is_inherited:  # the lock belongs to all who share the description, and outlives the job
            fcntl.flock(file.fd, _OPERATIONS[lock.type] | fcntl.LOCK_NB)
            return
        fd, _ = self._held.pop(file, (-1, 0))
        if lock.type != NONE:
            fd = fd if fd >= 0 else self._open_again(file)
            try:
                fcntl.flock(fd, _OPERATIONS[lock.type] | fcntl.LOCK_NB)
            except OSError:
                os.close(fd)
                raise
            self._held[file] = fd, lock.pid
        elif fd >= 0:
            fcntl.flock(fd, fcntl.LOCK_UN)  # explicitly, since another process may share the description
            os.close(fd)

    def released(self, file: ServedFile) -> None:
        """Drop the lock of a file whose last descriptor the guest has closed."""
        fd, _ = self._held.pop(file, (-1, 0))
        if fd >= 0:
            os.close(fd)

    def close(self) -> None:
        """Drop all locks."""
        for file in list(self._held):
            self.released(file)

    def _open_again(self, file: ServedFile) -> int:
        mode = fcntl.fcntl(file.fd, fcntl.F_GETFL) & os.O_ACCMODE
        if mode != os.O_RDONLY and not (file.is_borrowed and file.node.handles > 1):  # those may be one description
            return os.dup(file.fd)
        with self._home.found(file.fd) as there:
            return os.open(str(there), mode | os.O_CLOEXEC)
