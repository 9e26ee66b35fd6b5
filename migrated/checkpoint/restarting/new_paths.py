"""Creates files and directories for a restart, and removes them again if the restart is refused."""

import contextlib
import os
from pathlib import Path

from migrated.checkpoint.file.contents import is_temporary
from omprotocol.errors import MosixError


class NewPaths:
    """The paths that one restart has created.  The methods that create raise OSError, MosixError."""

    def __init__(self) -> None:
        self._paths: list[Path] = []

    def create_file(self, path: str) -> int:
        """Create a file that only the user can read, and return a descriptor for writing."""
        fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        self.add(path)
        return fd

    def create_parents(self, path: str) -> None:
        """Create the missing directories above `path`.  After a reboot, any user could have taken a name in /tmp."""
        for directory in reversed(Path(path).parents):
            if not os.path.lexists(directory):
                directory.mkdir(0o700)
                self._paths.append(directory)
            elif is_temporary(str(directory)) and directory.lstat().st_uid not in (0, os.getuid()):
                raise MosixError("permission", f"{path} cannot be put back: {directory} belongs to another user")

    def add(self, path: str) -> None:
        """Note a file that the caller has created."""
        self._paths.append(Path(path))

    def keep(self) -> None:
        """From now on, `remove` leaves the paths that have been created so far."""
        self._paths.clear()

    def remove(self) -> None:
        """Remove the paths, the newest first."""
        while self._paths:
            path = self._paths.pop()
            with contextlib.suppress(OSError):  # it is gone, or another process has put a file into the directory
                (path.rmdir if path.is_dir() else path.unlink)()
