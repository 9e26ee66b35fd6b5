"""Chooses the dormant memory of a tree: what it shares with other processes, and has not touched or can only read.

resources/dormant_memory/ leaves it at home.  The choice only predicts that a move pays: any access away is caught.
"""

import os
import stat
from collections.abc import Collection
from typing import Final, NamedTuple

from migrated.core.descriptor_uses import WATCHED_MAX
from migrated.core.dormant_memory import DormantMapping, DormantMemory
from migrated.core.memory_uses import RANGES_MAX
from migrated.core.name_services import is_nscd_cache
from migrated.core.page_runs import union
from migrated.deputy.file_locks import read_file_locks
from migrated.linux.cached_stat import stat_cached
from migrated.probe.file_users import FileKey, is_below_mfs, is_used_outside, mapped_files
from migrated.probe.maps import maps_lines
from migrated.probe.shared_memory import has_touched, is_exclusive, shared_outside
from migrated.probe.tree import Survey
from migrated.ptrace.fd_state import is_same_open_file
from omprotocol.process_rows import FIRST_ORDINARY_UID

_BYTES_MAX: Final = 64 << 30
"""Each 4 GiB take a range in the jail's filter."""


class LeftAtHome(NamedTuple):
    """Dormant mappings, and the descriptors of their files, which must stay with them."""

    mappings: tuple[DormantMapping, ...] = ()
    descriptors: frozenset[int] = frozenset()


def dormant_memory(tree: Survey) -> LeftAtHome | None:
    """All that the tree shares with other processes, if all of it can be dormant."""
    try:
        mappings = _untouched_mappings([one.facts.pid for one in tree.all_processes])
    except OSError:  # a process has ended, or has changed its mappings
        return None
    if not mappings or len(union((one.start, one.end - one.start) for one in mappings)) > RANGES_MAX:
        return None
    descriptors = _descriptors_of({one.memory.file for one in mappings}, tree)
    return None if descriptors is None else LeftAtHome(tuple(mappings), descriptors)


def _untouched_mappings(pids: Collection[int]) -> list[DormantMapping]:
    lines = [(pid, line) for pid in pids for line in maps_lines(pid)]
    caches = _caches(pids)
    outside = shared_outside(pids, [line for _, line in lines if is_exclusive(line) or line.name in caches])
    if sum(end - start for start, end in (line.bounds for line in outside)) > _BYTES_MAX:
        return []
    labels = {(line.device, line.inode): label for line, label in outside.items()}
    found = []
    for pid, line in lines:
        if label := labels.get((line.device, line.inode)):
            status = stat_cached(link := f"/proc/{pid}/map_files/{line.map_file}")
            # A job under an earlier release's --wide sets the sticky bit, and expects home to serve its accesses.
            is_in_use = status.st_mode & stat.S_ISVTX or (line.name not in caches and has_touched(pid, line))
            if is_in_use or not line.is_shared or is_below_mfs(pid, status.st_dev):
                return []
            is_of_nscd = line.name in caches and is_nscd_cache(line.name)
            is_writable = bool(os.lstat(link).st_mode & stat.S_IWUSR)
            memory = DormantMemory((status.st_dev, status.st_ino), is_writable, label, is_of_nscd)
            found.append(DormantMapping(pid, *line.bounds, int(line.offset, 16), line.protection, memory))
    return found


def _caches(pids: Collection[int]) -> set[str]:
    """The system's files that the tree can only read and another process writes, as a name service does its cache.

    A program mostly reads those at its start, so an earlier use predicts no later use.  A user's own data is different.
    """
    return {
        one.name
        for file, one in mapped_files(pids).items()
        if not one.is_writable
        and stat_cached(one.link).st_uid < FIRST_ORDINARY_UID
        and is_used_outside({file: False}, pids)
    }


def _descriptors_of(files: Collection[FileKey], tree: Survey) -> frozenset[int] | None:
    """None if they cannot be dormant.  A helper may lack them, but must have no other file at their numbers."""
    root, processes = tree.facts.pid, tree.all_processes
    numbers = frozenset(
        entry.fd for one in processes for entry in one.descriptors if (entry.device, entry.inode) in files
    )
    for one in processes if numbers else ():
        pid, held = one.facts.pid, numbers.intersection(entry.fd for entry in one.descriptors)
        is_locked = any(lock.fd in numbers for lock in read_file_locks(pid))
        if is_locked or not all(fd > 2 and is_same_open_file((root, fd), (pid, fd)) for fd in held):
            return None
    return numbers if len(numbers | tree.dormant) <= WATCHED_MAX else None
