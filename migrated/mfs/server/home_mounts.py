"""Finds a file of the server again in home's own mounts, of which the server has only copies (see export).

The server opens a file for writing there, because a returning process takes over that open file description.  One in
the server's mounts would show a wrong path once the server has ended, and CRIU could not dump it.

The working directory must be /proc/self/fd.
"""

import contextlib
import errno
import os
from collections.abc import Iterator
from typing import Final

_PATH_FLAGS: Final = os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC


class HomeMounts:
    """`root`: a descriptor of home's root directory, or -1 to use the server's mounts."""

    def __init__(self, root: int = -1) -> None:
        self._root = root

    @contextlib.contextmanager
    def found(self, fd: int) -> Iterator[int]:
        """Yield an O_PATH descriptor of the same file or directory; `fd` itself if no path at home leads to it."""
        with contextlib.ExitStack() as opened:
            with contextlib.suppress(OSError):  # deleted, or in a directory that is closed to the user
                if self._root >= 0:
                    path = os.readlink(str(fd)).lstrip("/") or "."
                    opened.callback(os.close, there := os.open(path, _PATH_FLAGS, dir_fd=self._root))
                    fd = there if os.path.samestat(os.stat(there), os.stat(fd)) else fd
            yield fd

    def link(self, source: int, directory: int, name: bytes) -> None:
        """Give the file `source` another name, whichever of the two sets of mounts it is open in.  Raises OSError."""
        try:
            os.link(str(source), name, dst_dir_fd=directory, follow_symlinks=True)
        except OSError as error:
            if error.errno != errno.EXDEV:
                raise
            with self.found(source) as file, self.found(directory) as there:
                os.link(str(file), name, dst_dir_fd=there, follow_symlinks=True)
