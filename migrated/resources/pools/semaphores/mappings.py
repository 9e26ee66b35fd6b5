"""Finds the named POSIX semaphores that a process tree shares with other processes.  Only reads /proc."""

import contextlib
import itertools
from collections.abc import Collection
from typing import Final

from migrated.probe.maps import SEMAPHORE_PREFIX, MapsLine, mapped_ids, maps_lines
from migrated.probe.shared_readings import possible_holders

SEMAPHORE_BYTES: Final = 32
"""The size of a sem_t, and so of the file of a named semaphore."""
FileId = tuple[str, str]
"""Device and inode, as in /proc/PID/maps."""


def file_id(line: MapsLine) -> FileId:
    return line.device, line.inode


def semaphores_of(pid: int) -> list[MapsLine]:
    """The process's mappings of semaphores; none if it has ended."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        return [line for line in maps_lines(pid, SEMAPHORE_PREFIX) if line.is_semaphore]
    return []


def mapped_elsewhere(pids: Collection[int], wanted: set[FileId], likely: int) -> set[FileId]:
    """Those of `wanted` that a process outside `pids` maps.  The process `likely` is looked at first."""
    left = set(wanted)
    for pid in itertools.chain([likely], possible_holders(mapped_ids, left)):
        if pid not in pids:
            with contextlib.suppress(OSError):  # the process has exited
                left.difference_update(map(file_id, maps_lines(pid, SEMAPHORE_PREFIX)))
        if not left:
            break
    return wanted - left
