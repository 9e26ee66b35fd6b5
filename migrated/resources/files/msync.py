"""What frozen processes wrote into files they have mapped, brought home before anybody goes on elsewhere.

A guest's kernel writes such pages back in its own time; late ones would overwrite what is written after the move.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable
from pathlib import Path

from migrated.probe.file_users import shared_for_writing


def write_back(pids: Iterable[int]) -> None:
    """Return when home has every page that these processes (PIDs on this machine) changed in shared mappings of files.

    Blocks for as long as home takes.  Raises OSError when home could not take them, as on a full disk.
    """
    done: set[tuple[int, int]] = set()
    for pid in pids:
        for path in shared_for_writing(pid):
            file = os.stat(path)
            if stat.S_ISREG(file.st_mode) and (file.st_dev, file.st_ino) not in done:
                done.add((file.st_dev, file.st_ino))
                _flush(path)


def _flush(path: Path) -> None:
    try:
        descriptor = os.open(path, os.O_RDWR | os.O_CLOEXEC)
    except PermissionError:  # its user may no longer write it, and still has it open
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        os.fsync(descriptor)
    os.close(descriptor)  # FUSE writes back and waits for that whenever a descriptor for writing is closed
