"""Records, finds and removes the /mfs mount of this node.

Guest shims learn the mount point from a file in the run directory. Nothing here accesses the mounted file system, since
its server may be dead.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from migrated.linux.procfs import read_mounts
from migrated.mfs.protocol.mount import detach

KIND: Final = "fuse.mfs"
_STACKED_MOUNTS: Final = 64


def record_mount_point(run_dir: Path, mount_point: str) -> None:
    """Record the mount point for `mounted_here`."""
    (run_dir / "mfs" / "mount_point").write_text(mount_point)


def mounted_here(run_dir: Path) -> str | None:
    """The mount point of /mfs, or None if it is not mounted."""
    try:
        path = (run_dir / "mfs" / "mount_point").read_text()
    except OSError:
        return None
    return path if _kind_at(path) == KIND else None


def mounted_for(run_dir: Path, noticed: tuple[str, ...]) -> str | None:
    """The mount point to bind into a jail.  `noticed`: home's `cluster_paths`; empty if it keeps no undo log."""
    path = mounted_here(run_dir)
    return path if not noticed or path in noticed else None


def detach_ours(mount_point: str) -> None:
    """Detach the /mfs mounts at `mount_point`, live or stale. Other file systems stay mounted."""
    for _ in range(_STACKED_MOUNTS):
        if _kind_at(mount_point) != KIND or not detach(mount_point):
            return


def _kind_at(mount_point: str) -> str:
    """Type of the uppermost file system mounted there, "" for none."""
    return next((mount.kind for mount in reversed(read_mounts("self")) if mount.point == mount_point), "")
