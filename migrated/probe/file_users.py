"""Which processes of this node have a file open or mapped.  Read-only, and never waits for a file system."""

import contextlib
import os
import stat
from collections.abc import Collection, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from migrated.core.errors import ProcessGone
from migrated.linux.cached_stat import FileStatus, stat_cached
from migrated.linux.procfs import read_mounts
from migrated.probe.maps import MapsLine, maps_lines
from migrated.probe.shared_readings import possible_holders, read_once
from migrated.probe.status import parent_of

FileKey = tuple[int, int]
"""Device and inode."""
_ANY_ACCESS: Final = stat.S_IRUSR | stat.S_IWUSR
"""The mode of a link in /proc shows how the file was opened; with O_PATH it has neither bit."""
_NO_FILES: Final = ("/dev/zero", "/SYSV", "/memfd:")
"""Shared memory that only looks like a file."""


class MappedFile(NamedTuple):
    """A file that is mapped shared.  `link` leads to it in /proc.  `is_writable`: now, or after an mprotect(2)."""

    link: str
    name: str
    is_writable: bool
    is_semaphore: bool


def is_installed(name: str, status: FileStatus | os.stat_result) -> bool:
    """Whether the file is a part of the system, such as glibc's gconv cache: those are replaced, but never written."""
    return name.startswith("/usr/") and status.st_uid == 0 and not status.st_mode & (stat.S_IWGRP | stat.S_IWOTH)


def is_data_file(name: str, status: FileStatus | os.stat_result) -> bool:
    """Whether the file is neither a library nor installed, so that it may be written while others use it."""
    return not (name.endswith(".so") or ".so." in name or is_installed(name, status))


def is_below_mfs(pid: int, device: int) -> bool:
    """Whether the device is that of /mfs, as the process has it mounted; False if it has ended."""
    with contextlib.suppress(OSError):
        return any((mount.device, mount.kind) == (device, "fuse.mfs") for mount in read_mounts(pid))
    return False


def mapped_files(pids: Iterable[int]) -> dict[FileKey, MappedFile]:
    """The regular files that these processes have mapped shared, except for installed ones that they can only read."""
    found: dict[FileKey, MappedFile] = {}
    for pid in pids:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError):  # ended, or closed to root
            for line in maps_lines(pid, "s "):
                if line.is_shared and line.name.startswith("/") and not line.name.startswith(_NO_FILES):
                    _add_mapped(found, f"/proc/{pid}/map_files/{line.map_file}", line)
    return found


def mapped_for_writing() -> set[FileKey]:
    """The regular files that any process has mapped shared and writable."""
    files = set()
    for pid in (int(name) for name in os.listdir("/proc") if name.isdigit()):
        with contextlib.suppress(OSError):  # it maps a file of a file system that is gone
            files |= {file for file, mapped in mapped_files([pid]).items() if mapped.is_writable}
    return files


def _add_mapped(found: dict[FileKey, MappedFile], link: str, line: MapsLine) -> None:
    with contextlib.suppress(FileNotFoundError):  # unmapped meanwhile
        status, is_writable = stat_cached(link), bool(os.lstat(link).st_mode & stat.S_IWUSR)
        file = status.st_dev, status.st_ino
        is_new = is_writable or not (file in found or is_installed(line.name, status))
        if is_new and stat.S_ISREG(status.st_mode):
            name = os.fsencode(line.name).decode(errors="replace")
            found[file] = MappedFile(link, name, is_writable, line.is_semaphore)


def open_files(pid: int) -> dict[FileKey, str]:
    """The regular files that the process has open, other than by O_PATH, each with a link to it in /proc."""
    found = {}
    with contextlib.suppress(OSError):  # it has ended
        for fd in os.listdir(f"/proc/{pid}/fd"):
            with contextlib.suppress(OSError):  # closed meanwhile
                link = f"/proc/{pid}/fd/{fd}"
                if os.lstat(link).st_mode & _ANY_ACCESS and stat.S_ISREG((status := stat_cached(link)).st_mode):
                    found[status.st_dev, status.st_ino] = link
    return found


def is_used_outside(files: Mapping[FileKey, bool], own: Collection[int]) -> bool:
    """Whether a process has one of the files open, or mapped shared, that is neither in `own` nor a descendant of one.

    `files` tells of each whether `own` can write to it.  If not, only other writers count.
    """
    wanted = frozenset(files.items())
    pids = possible_holders(_files_used, wanted)
    return any(pid not in own and read_once(_uses, pid, wanted) and not descends_from(pid, own) for pid in pids)


def _files_used(pid: int) -> Iterator[tuple[FileKey, bool]]:
    """Each file that the process has open or mapped shared, with True.  One that it can write also comes with False."""
    for link in _links(pid):
        with contextlib.suppress(OSError):  # closed or unmapped meanwhile
            if stat.S_ISREG((status := stat_cached(link)).st_mode):
                if (mode := os.lstat(link).st_mode) & _ANY_ACCESS:
                    yield (status.st_dev, status.st_ino), True
                if mode & stat.S_IWUSR:
                    yield (status.st_dev, status.st_ino), False


def holders_of(files: Collection[FileKey]) -> set[int]:
    """The processes that have a descriptor of one of the files."""
    return {pid for pid in all_pids() if not open_files(pid).keys().isdisjoint(files)}


def descends_from(pid: int, ancestors: Collection[int]) -> bool:
    """Whether the process is one of `ancestors`, or a descendant of one."""
    with contextlib.suppress(ProcessGone):
        while pid and pid not in ancestors:
            pid = parent_of(pid)
    return pid in ancestors


def all_pids() -> list[int]:
    """The processes of this node."""
    return [int(name) for name in os.listdir("/proc") if name.isdigit()]


def _uses(pid: int, wanted: frozenset[tuple[FileKey, bool]]) -> bool:
    return not wanted.isdisjoint(_files_used(pid))


def _links(pid: int) -> Iterator[str]:
    """The /proc links of a process's descriptors, then those of its shared mappings.

    In this order, a process that maps a file and then closes it is seen in one list or the other.
    """
    with contextlib.suppress(OSError):  # it has ended
        yield from (f"/proc/{pid}/fd/{fd}" for fd in os.listdir(f"/proc/{pid}/fd"))
        for line in maps_lines(pid, "s "):
            if line.is_shared:
                yield f"/proc/{pid}/map_files/{line.map_file}"


def shared_for_writing(pid: int) -> Iterable[Path]:
    """The /proc/PID/map_files links of the process's shared mappings that can be written.  Raises OSError."""
    for line in maps_lines(pid):
        if line.is_shared and line.inode != "0":
            path = Path(f"/proc/{pid}/map_files/{line.map_file}")
            if path.lstat().st_mode & stat.S_IWUSR:  # otherwise the file was opened read-only
                yield path
