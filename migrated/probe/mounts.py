"""Which file systems the files of a process are on."""

import functools
import select
from typing import BinaryIO

from migrated.linux.procfs import open_own_mountinfo, read_mounts

_KERNEL_TYPES = frozenset({"sysfs", "cgroup", "cgroup2"})


def mount_changes() -> int:
    """A number that is 0 at the first call, and greater after each change of the caller's mounts."""
    mountinfo, changes = _watched_mounts()
    watch = select.poll()
    watch.register(mountinfo, select.POLLPRI)
    changes[0] += len(watch.poll(0))
    return changes[0]


@functools.cache
def _watched_mounts() -> tuple[BinaryIO, list[int]]:
    return open_own_mountinfo(), [0]


def kinds_of_mounts(pid: int) -> dict[str, str]:
    """The file system type of each mount point; empty if the process has ended."""
    return {point: kind for point, (_, kind) in _mounts(pid).items()}


def kernel_file_systems() -> dict[int, str]:
    """The type of each sysfs and cgroup file system that is mounted here, by device number.  Raises OSError."""
    return {mount.device: mount.kind for mount in read_mounts("self") if mount.kind in _KERNEL_TYPES}


def _mounts(pid: int) -> dict[str, tuple[int, str]]:
    try:
        return {mount.point: (mount.device, mount.kind) for mount in read_mounts(pid)}
    except OSError:
        return {}
