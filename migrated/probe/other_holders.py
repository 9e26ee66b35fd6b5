"""Which processes outside a tree hold the same pipes, sockets or files."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator

from migrated.linux.cached_stat import stat_cached
from migrated.probe.fds import open_flags
from migrated.probe.relatives import is_outside


def identity(path: str) -> tuple[int, int]:
    """The device and inode of `path`; (0, 0) if it cannot be read."""
    with contextlib.suppress(OSError):
        status = stat_cached(path)
        return status.st_dev, status.st_ino
    return 0, 0


def is_held_elsewhere(pids: set[int], wanted: set[str], files: set[tuple[int, int]] | None = None) -> bool:
    """Whether a process outside the tree has a descriptor whose /proc link text is in `wanted`.

    Where names are ambiguous, pass `files`: the descriptor's (device, inode) must then be among them too.
    """
    return any(descriptors_elsewhere(pids, wanted, files))


def is_read_elsewhere(pids: set[int], wanted: set[str], files: set[tuple[int, int]]) -> bool:
    """Whether a process outside the tree has one of these FIFOs open for reading.  See `is_held_elsewhere`."""
    for _, (pid, number) in descriptors_elsewhere(pids, wanted, files):
        with contextlib.suppress(OSError):  # closed meanwhile
            if not open_flags(pid, number) & (os.O_WRONLY | os.O_PATH):
                return True
    return False


def held_elsewhere(pids: set[int], wanted: set[str]) -> set[str]:
    """The /proc link texts in `wanted` for which a process outside the tree has a descriptor too."""
    return {link for link, _ in descriptors_elsewhere(pids, wanted)}


def descriptors_elsewhere(
    pids: set[int], wanted: set[str], files: set[tuple[int, int]] | None = None
) -> Iterator[tuple[str, tuple[int, int]]]:
    """Yield (link text, (PID, fd)) of each matching descriptor outside the tree.  See `is_held_elsewhere`."""
    for name in os.listdir("/proc"):
        if not name.isdigit() or int(name) in pids:
            continue
        try:
            numbers = os.listdir(f"/proc/{name}/fd")
        except OSError:
            continue  # gone meanwhile, or a kernel thread
        for number in numbers:
            path = f"/proc/{name}/fd/{number}"
            with contextlib.suppress(OSError):
                link = os.readlink(path)
                if link in wanted and (files is None or identity(path) in files) and is_outside(int(name), pids):
                    yield link, (int(name), int(number))
