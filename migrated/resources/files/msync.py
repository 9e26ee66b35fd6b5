"""Flushes a frozen tree's dirty shared file mappings to home before the tree moves.

The host's kernel writes such pages back lazily.  A late write-back would overwrite data written after the move.
"""

import os
import stat
from collections.abc import Iterable
from pathlib import Path

from migrated.probe.file_users import shared_for_writing


def write_back(pids: Iterable[int]) -> None:
    """Write back all pages that these processes (PIDs on this machine) have changed in shared file mappings.

    Blocks until home has them.  Raises OSError if home cannot store them, as on a full disk.
    """
    done: set[tuple[int, int]] = set()
    for pid in pids:
        for path in shared_for_writing(pid):
            file = os.stat(path)
            if stat.S_ISREG(file.st_mode) and (file.st_dev, file.st_ino) not in done:
                done.add((file.st_dev, file.st_ino))
                _flush(path)


def _flush(path: Path) -> None:
    """Access mode 3 can neither read nor write, so no watcher at home takes its close for that of a writer."""
    try:
        descriptor = os.open(path, os.O_ACCMODE | os.O_CLOEXEC)
    except PermissionError:  # the user has lost write permission since opening the file
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        os.fsync(descriptor)
    os.close(descriptor)  # FUSE writes back synchronously at a close, unless that was opened for reading only
