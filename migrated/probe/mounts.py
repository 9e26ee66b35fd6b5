"""Which file systems the files of a process are on."""

from __future__ import annotations

import contextlib
import functools
import select
from collections.abc import Iterable
from typing import BinaryIO

from migrated.core.devices import KnownDevices, mount_point
from migrated.linux.procfs import open_own_mountinfo, read_mounts
from migrated.probe.status import read_comm
from migrated.probe.tree import Survey
from omprotocol.known_programs import profile_of

_KERNEL_TYPES = frozenset({"sysfs", "cgroup", "cgroup2"})


def compares_devices(pids: Iterable[int]) -> bool:
    """Whether one of these processes is known to remember device numbers although it has no directory open.

    Only for a shim of release 0.2.0, which keeps device numbers just for the trees that it is told about.
    """
    for pid in pids:
        with contextlib.suppress(OSError):  # it has ended
            if profile_of(read_comm(pid).decode(errors="replace")).compares_devices:
                return True
    return False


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


def devices_of_mounts(pid: int) -> dict[str, int]:
    """The device number of each mount point, as in stat(2) except for subvolumes; empty if the process has ended."""
    return {point: device for point, (device, _) in _mounts(pid).items()}


def kernel_file_systems() -> dict[int, str]:
    """The type of each sysfs and cgroup file system that is mounted here, by device number.  Raises OSError."""
    return {mount.device: mount.kind for mount in read_mounts("self") if mount.kind in _KERNEL_TYPES}


def known_devices(found: Survey) -> KnownDevices | None:
    """The device numbers that a tree sees at home; None unless it has a directory open or `compares_devices`."""
    walked = [entry for one in found.all_processes for entry in one.descriptors if entry.kind == "directory"]
    if not walked and not compares_devices(one.facts.pid for one in found.all_processes):
        return None
    mounts = devices_of_mounts(found.facts.pid)
    return KnownDevices(mounts | {mount_point(entry.target, mounts): entry.device for entry in walked})


def _mounts(pid: int) -> dict[str, tuple[int, str]]:
    try:
        return {mount.point: (mount.device, mount.kind) for mount in read_mounts(pid)}
    except OSError:
        return {}
