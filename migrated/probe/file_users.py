"""Which processes of this node have a file open or mapped.  Read-only, and never waits for a file system."""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path

from migrated.linux.cached_stat import stat_cached
from migrated.probe.fds import open_flags
from migrated.probe.maps import maps_lines

FileKey = tuple[int, int]
"""Device and inode."""


def opened_by(pid: int, inode: int) -> dict[FileKey, str]:
    """The regular files with this inode number that the process has open, each with a link to it in /proc."""
    found = {}
    with contextlib.suppress(OSError):  # it has ended
        for fd in os.listdir(f"/proc/{pid}/fd"):
            with contextlib.suppress(OSError):  # closed meanwhile
                status = stat_cached(link := f"/proc/{pid}/fd/{fd}")
                if status.st_ino == inode and stat.S_ISREG(status.st_mode) and not open_flags(pid, fd) & os.O_PATH:
                    found[status.st_dev, inode] = link
    return found


def has_other_user(file: FileKey, own: Collection[int], *, only_writers: bool) -> bool:
    """Whether a process outside `own` has the file open, or mapped shared."""
    for pid in (int(name) for name in os.listdir("/proc") if name.isdigit() and int(name) not in own):
        for link in _links(pid, file[1]):
            with contextlib.suppress(OSError):  # closed or unmapped meanwhile
                status = stat_cached(link)
                # The mode of the link shows how the file was opened; with O_PATH it has neither bit.
                access = stat.S_IWUSR if only_writers else stat.S_IRUSR | stat.S_IWUSR
                if (status.st_dev, status.st_ino) == file and os.lstat(link).st_mode & access:
                    return True
    return False


def _links(pid: int, inode: int) -> Iterator[str]:
    """The /proc links of a process's descriptors, then those of its shared mappings of `inode`.

    In this order, a process that maps a file and then closes it is seen in one list or the other.
    """
    with contextlib.suppress(OSError):  # it has ended
        yield from (f"/proc/{pid}/fd/{fd}" for fd in os.listdir(f"/proc/{pid}/fd"))
        for line in maps_lines(pid, f" {inode} "):
            if line.is_shared:
                yield f"/proc/{pid}/map_files/{line.map_file}"


def shared_for_writing(pid: int) -> Iterable[Path]:
    """The /proc/PID/map_files links of the process's shared mappings that can be written.  Raises OSError."""
    for line in maps_lines(pid):
        if line.is_shared and line.inode != "0":
            path = Path(f"/proc/{pid}/map_files/{line.map_file}")
            if path.lstat().st_mode & stat.S_IWUSR:  # otherwise the file was opened read-only
                yield path
