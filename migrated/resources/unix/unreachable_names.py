"""Binds unix sockets to paths at which they cannot be reached, so that getsockname(2) reports the wanted name."""

import os
import shutil
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

_ROOT = "root"
_PATH_BYTES = 107
"""The longest socket path that the socket module accepts; the kernel accepts one byte more."""


def can_bind(name: bytes) -> bool:
    """Whether `name` is a path that UnreachableNames can bind.  One with ".." would prevent a further move."""
    return bool(name) and not name.startswith(b"\0") and b".." not in name and len(name) <= _PATH_BYTES


class UnreachableNames:
    """Binds sockets in a temporary root below `directory`, which it creates, and deletes their files at once."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        # A thread of its own, as it changes its root directory.
        self._thread = ThreadPoolExecutor(1, "names", initializer=self._begin)

    def bind(self, sock: socket.socket, name: bytes) -> None:
        """Bind `sock` to the path `name`.  Blocks only briefly.  Raises OSError."""
        self._thread.submit(self._bind, sock, name).result()

    def give(self, sock: socket.socket, name: bytes) -> None:
        """Give `sock` an abstract name, or a path that `can_bind`; do nothing for any other.  Raises OSError."""
        if name.startswith(b"\0"):
            sock.bind(name)
        elif can_bind(name):
            self.bind(sock, name)

    def close(self) -> None:
        """Stop the thread and remove the directory."""
        self._thread.shutdown()
        shutil.rmtree(self._directory, ignore_errors=True)

    def _begin(self) -> None:
        os.unshare(os.CLONE_FS)
        self._directory.mkdir(mode=0o700, exist_ok=True)

    def _bind(self, sock: socket.socket, name: bytes) -> None:
        outside = os.open("/", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        root = self._directory / _ROOT
        root.mkdir()
        try:
            os.chroot(root)
            os.chdir("/")
            os.makedirs(os.path.dirname(name) or b".", exist_ok=True)
            sock.bind(name)
        finally:
            os.fchdir(outside)
            os.chroot(".")
            os.close(outside)
            shutil.rmtree(root)
