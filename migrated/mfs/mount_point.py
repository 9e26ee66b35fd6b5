"""Records, finds and removes the /mfs mount of this node.

Guest shims learn the mount point from a file in the run directory. Nothing here accesses the mounted file system, since
its server may be dead.
"""

import asyncio
import errno
import os
from pathlib import Path
from typing import Final

from migrated.linux import fs_syscalls
from migrated.linux.clock import now
from migrated.linux.procfs import Mount, read_mounts
from migrated.mfs.protocol.content_digests import recorded_trees
from migrated.mfs.protocol.mount import detach, mount_fuse
from omprotocol.atomic_file import replace_file
from omprotocol.timeouts import scaled

KIND: Final = "fuse.mfs"
_MOUNT_TIMEOUT_S, _MOUNT_POLL_S = scaled(5.0), 0.05
_STACKED_MOUNTS: Final = 64


def mount_cluster_files(fuse_fd: int, mount_point: str) -> None:
    """Mount a /mfs.  Once it is served, `show_inner_root` must follow.  Raises OSError."""
    flags = fs_syscalls.MS_NOSUID | fs_syscalls.MS_NODEV
    mount_fuse(fuse_fd, mount_point, fsname="mfs", subtype="mfs", flags=flags)


def record_mount_point(run_dir: Path, mount_point: str) -> None:
    """Record where this node mounts /mfs; "" if it does not."""
    replace_file(run_dir / "mfs" / "mount_point", os.fsencode(mount_point), sync=False)


def recorded_mount_point(run_dir: Path) -> str:
    """Where this node mounts /mfs, even if it is not mounted at the moment; "" if it does not."""
    try:
        return (run_dir / "mfs" / "mount_point").read_text()
    except OSError:
        return ""


def recorded_settings(run_dir: Path) -> tuple[str, list[str]]:
    """The settings of [mfs] that are built into a standing jail.  A daemon records them before it serves anything."""
    return recorded_mount_point(run_dir), recorded_trees(run_dir)


def mounted_here(run_dir: Path) -> str | None:
    """The mount point of /mfs, or None if it is not mounted."""
    path = recorded_mount_point(run_dir)
    mount = _mount_at(path)
    return path if mount is not None and mount.root != "/" else None  # a new mount is replaced by its inner root


async def until_mounted(run_dir: Path) -> str | None:
    """The mount point of /mfs, or None if it is not mounted in time.  A new daemon takes jobs before it mounts /mfs."""
    deadline = now() + _MOUNT_TIMEOUT_S
    while (mount_point := mounted_here(run_dir)) is None and now() < deadline:
        await asyncio.sleep(_MOUNT_POLL_S)
    return mount_point


async def before_leaving_home(run_dir: Path) -> None:
    """Wait for the mount, unless this node makes none.

    A later mount would replace the directory on which a jail has its host's /mfs, and so unmount that.
    """
    if recorded_mount_point(run_dir):
        await until_mounted(run_dir)


def mounted_for(run_dir: Path, at_home: str) -> str | None:
    """The mount point of /mfs in a jail.  `at_home`: home's `recorded_mount_point`."""
    path = mounted_here(run_dir)
    return path if at_home == path else None


def device_at(mount_point: str) -> int | None:
    """The device number of the uppermost mount there, or None unless that is /mfs."""
    mount = _mount_at(mount_point)
    return None if mount is None else mount.device


def _mount_at(mount_point: str) -> Mount | None:
    top = next((mount for mount in reversed(read_mounts("self")) if mount.point == mount_point), None)
    return top if top is not None and top.kind == KIND else None


def detach_ours(mount_point: str) -> None:
    """Detach the /mfs mounts at `mount_point`, live or stale. Other file systems stay mounted."""
    for _ in range(_STACKED_MOUNTS):
        if device_at(mount_point) is None or not detach(mount_point):
            return


def unmount_unused(mount_point: str) -> bool:
    """Unmount the /mfs at `mount_point`, if there is one.  Returns False if a process is using it.  Raises OSError."""
    try:
        if device_at(mount_point) is not None:
            fs_syscalls.umount(mount_point, fs_syscalls.UMOUNT_NOFOLLOW)
    except OSError as error:
        if error.errno != errno.EBUSY:
            raise
        return False
    return True
