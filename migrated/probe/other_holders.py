"""Which processes outside a tree hold the same pipes, sockets or files."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator

from migrated.linux.cached_stat import quiet_stat
from migrated.probe.fds import open_flags


def identity(path: str) -> tuple[int, int]:
    """Device and inode; none of a file's where nothing is."""
    with contextlib.suppress(OSError):
        status = quiet_stat(path)
        return status.st_dev, status.st_ino
    return 0, 0


def is_held_elsewhere(family: set[int], wanted: set[str], files: set[tuple[int, int]] | None = None) -> bool:
    """Whether a process outside the family has a descriptor that leads to one of `wanted`, and to one of `files`, by
    device and inode, if names are not enough.
    """
    return any(descriptors_elsewhere(family, wanted, files))


def is_read_elsewhere(family: set[int], wanted: set[str], files: set[tuple[int, int]]) -> bool:
    """Whether a process outside the family has one of these FIFOs, by path and by device and inode, to read from it."""
    for _, (pid, number) in descriptors_elsewhere(family, wanted, files):
        with contextlib.suppress(OSError):  # closed meanwhile
            if not open_flags(pid, number) & (os.O_WRONLY | os.O_PATH):
                return True
    return False


def held_elsewhere(family: set[int], wanted: set[str]) -> set[str]:
    """Those of `wanted`, links of descriptors, that a process outside the family has, too."""
    return {link for link, _ in descriptors_elsewhere(family, wanted)}


def descriptors_elsewhere(
    family: set[int], wanted: set[str], files: set[tuple[int, int]] | None = None
) -> Iterator[tuple[str, tuple[int, int]]]:
    """Link, and PID with number, of each descriptor outside the family that leads to one of `wanted` and `files`."""
    for name in os.listdir("/proc"):
        if not name.isdigit() or int(name) in family:
            continue
        try:
            numbers = os.listdir(f"/proc/{name}/fd")
        except OSError:
            continue  # gone meanwhile, or a kernel thread
        for number in numbers:
            path = f"/proc/{name}/fd/{number}"
            with contextlib.suppress(OSError):
                link = os.readlink(path)
                if link in wanted and (files is None or identity(path) in files):
                    yield link, (int(name), int(number))
