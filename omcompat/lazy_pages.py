"""Takes the place of CRIU's lazy-pages daemon, to get a userfaultfd of each restored process.

Deprecated with its only user, `lazy_fill`.

Only a process itself can create its userfaultfd, and only with privileges if that is to cover accesses by the kernel.
With `--lazy-pages` each does so while it is restored, registers its private anonymous mappings, and sends its PID and
the descriptor to a socket among the images.  A zombie sends its negated PID, and CRIU a last word after the restore.
Source: CRIU's criu/uffd.c.
"""

from __future__ import annotations

import os
import socket
import struct
from pathlib import Path
from typing import Final

from migrated.linux.userfaultfd import Userfaultfd
from omprotocol.timeouts import scaled

_SOCKET: Final = "lazy-pages.socket"
_PID: Final = struct.Struct("=i")
_FINISHED: Final = 0x52535446
_TIMEOUT_S: Final = scaled(20.0)


class LazyPagesSocket:
    """Create it before the restore, and close it only after: CRIU fails if it cannot send.  Methods raise OSError."""

    def __init__(self, images: Path) -> None:
        self.is_finished = False
        self._listener = socket.socket(socket.AF_UNIX)
        self._connection: socket.socket | None = None
        directory = os.open(images, os.O_PATH)
        try:
            self._listener.bind(f"/proc/self/fd/{directory}/{_SOCKET}")  # the full path may be too long
        finally:
            os.close(directory)
        self._listener.listen(1)

    def fileno(self) -> int:
        """The descriptor that is readable when `receive` has something to do."""
        return (self._connection or self._listener).fileno()

    def receive(self) -> tuple[int, Userfaultfd] | None:
        """Take the next step.  Returns a PID in the jail and that process's userfaultfd, if one has arrived."""
        if self._connection is None:
            self._connection = self._listener.accept()[0]
            self._connection.settimeout(_TIMEOUT_S)
            return None
        word = self._connection.recv(_PID.size)
        pid = _PID.unpack(word)[0] if len(word) == _PID.size else _FINISHED
        self.is_finished = pid == _FINISHED
        fds = socket.recv_fds(self._connection, 1, 1)[1] if pid > 0 and not self.is_finished else []
        return (pid, Userfaultfd(fds[0])) if fds else None

    def close(self) -> None:
        """Close the sockets."""
        self._listener.close()
        if self._connection is not None:
            self._connection.close()
