"""Finds the processes that use a job's files without an event, or could during the rollback.  Runs in the shim."""

import contextlib
import os
import stat
from collections.abc import Collection, Iterable, Iterator
from typing import Final, NamedTuple

from migrated.core.errors import ProcessGone
from migrated.linux.cached_stat import stat_cached
from migrated.linux.disks.file_systems import file_system_named
from migrated.linux.procfs import read_mounts, read_proc
from migrated.mfs.protocol.inode import Key
from migrated.probe.file_users import all_pids, descends_from
from migrated.probe.inotify_marks import Mark, inotify_descriptors, read_marks
from migrated.probe.maps import maps_lines
from migrated.probe.status import parent_of

_FILE_SERVER: Final = b"om-files"
_MINOR_BITS: Final = 20


class OtherUses(NamedTuple):
    """`held`: the files that another process may change, or would lose.  `seen`: those that it only reads."""

    held: set[Key]
    seen: set[Key]


def used_by_others(changed: Collection[Key], replaced: Collection[Key], job: Collection[int], server: int) -> OtherUses:
    """Which of the `changed` files other processes use.  Blocks.

    The job's descriptors and those of its ancestors do not count, since a shell has the output of its script open while
    it waits.  They do for a file that is to be `replaced` by a copy, and for a directory.  `job`: its processes at
    home.  `server`: the PID of its file server.
    """
    uses, waiting, inodes = OtherUses(set(), set()), with_ancestors(job), {inode for _, inode in changed}
    for pid in set(all_pids()) - {server, os.getpid()}:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError, ProcessGone):
            is_server = _is_file_server(pid)
            is_own = pid in waiting or descends_from(pid, job)
            for key, is_directory, access in _references(_descriptors(pid), changed):
                if is_server and (is_directory or not access):
                    continue
                if is_directory or (is_own and key in replaced) or (not is_own and access & stat.S_IWUSR):
                    uses.held.add(key)
                elif not is_own:
                    uses.seen.add(key)
            uses.held.update(key for key, _, _ in _references(_mappings(pid, inodes), changed))
            if not is_server:
                marks = (mark for fd in inotify_descriptors(pid) for mark in read_marks(pid, fd))
                uses.seen.update(_watched_files(pid, marks, changed))
    return uses


def _is_file_server(pid: int) -> bool:
    """One keeps a descriptor or a watch of every name that its host has asked for.  Raises OSError."""
    return read_proc(pid, "comm").strip() == _FILE_SERVER


def _descriptors(pid: int) -> list[str]:
    return [f"/proc/{pid}/{name}" for name in ("cwd", "root", *(f"fd/{fd}" for fd in os.listdir(f"/proc/{pid}/fd")))]


def _mappings(pid: int, inodes: Collection[int]) -> list[str]:
    """Private ones too: a program would get SIGBUS beyond a truncation."""
    return [f"/proc/{pid}/map_files/{line.map_file}" for line in maps_lines(pid) if int(line.inode) in inodes]


def _references(links: list[str], changed: Collection[Key]) -> Iterator[tuple[Key, bool, int]]:
    """For each link in /proc to one of these files: whether that is a directory, and how it is open."""
    for link in links:
        with contextlib.suppress(OSError):  # closed meanwhile, or on a file system that is gone
            status = stat_cached(link)
            if (key := (status.st_dev, status.st_ino)) in changed:
                yield key, stat.S_ISDIR(status.st_mode), os.lstat(link).st_mode & (stat.S_IRUSR | stat.S_IWUSR)


def _watched_files(pid: int, marks: Iterable[Mark], files: Collection[Key]) -> Iterator[Key]:
    """Those of the `files` that these watches of a process are on.  Raises OSError.

    A watch does not show its subvolume, so it counts for the file with its inode number in each.
    """
    inodes = {inode for _, inode in files}
    for mark in (mark for mark in marks if mark.inode in inodes):
        device = os.makedev(*divmod(mark.device, 1 << _MINOR_BITS))
        divided = {mount.device: file_system_named(mount.kind).has_subvolumes for mount in read_mounts(pid)}
        for key in files:
            if key[1] == mark.inode and (key[0] == device or (divided.get(device) and divided.get(key[0], True))):
                yield key


def with_ancestors(pids: Collection[int]) -> set[int]:
    """These processes, their parents and so on."""
    found: set[int] = set()
    for pid in pids:
        with contextlib.suppress(ProcessGone):
            while pid and pid not in found:
                found.add(pid)
                pid = parent_of(pid)
    return found
