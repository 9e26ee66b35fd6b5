"""Walks the user's own temporary files, for a checkpoint."""

import contextlib
import os
import stat
from collections.abc import Iterable, Iterator
from typing import Final

WalkedPath = tuple[str, os.stat_result]
ENTRIES_MAX: Final = 20_000
"""A checkpoint stores no folder that has more, with all below it."""
EMPTIED_PLACES: Final = "/tmp", "/dev/shm"
"""The directories for temporary files that a reboot is taken to empty."""
LASTING_PLACE: Final = "/var/tmp"
"""The directory for temporary files that a reboot does not empty."""
FOLDER_PREFIX: Final = "mosrun-"
"""Begins the name of a job's own TMPDIR, of a folder with what a restart has set aside, and of its list in /tmp."""
_KINDS: Final = stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK, stat.S_IFIFO


def entries_of(folder: str) -> list[str]:
    """The paths in a folder; none if it is gone or closed to the user."""
    with contextlib.suppress(FileNotFoundError, NotADirectoryError, PermissionError):
        return [os.path.join(folder, name) for name in os.listdir(folder)]
    return []


def walk(top: str) -> Iterator[WalkedPath]:
    """`top` and all below it, each folder before its contents.  Skips sockets, mounts and the files of other users."""
    waiting = [top]
    while waiting:
        try:
            status = os.lstat(path := waiting.pop())
        except OSError:
            continue  # it has been removed, or is the mount point of a server that is gone
        is_folder = stat.S_ISDIR(status.st_mode)
        is_mount = is_folder and os.path.ismount(path)
        if status.st_uid == os.getuid() and stat.S_IFMT(status.st_mode) in _KINDS and not is_mount:
            yield path, status
            waiting += entries_of(path) if is_folder else []


def size_of(tree: Iterable[WalkedPath]) -> int:
    """The bytes in its regular files."""
    return sum(status.st_size for _, status in tree if stat.S_ISREG(status.st_mode))
