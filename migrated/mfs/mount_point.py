"""Records, finds and removes the /mfs mount of this node.

Guest shims learn the mount point from a file in the run directory. Nothing here accesses the mounted file system, since
its server may be dead.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from migrated.linux.procfs import read_mounts
from migrated.mfs.protocol.content_digests import recorded_trees
from migrated.mfs.protocol.mount import detach

KIND: Final = "fuse.mfs"
_STACKED_MOUNTS: Final = 64


def record_mount_point(run_dir: Path, mount_point: str) -> None:
    """Record where this node mounts /mfs; "" if it does not."""
    draft = run_dir / "mfs" / f"mount_point.{os.getpid()}"
    draft.write_text(mount_point)
    draft.rename(draft.with_suffix(""))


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
    return path if device_at(path) is not None else None


def mounted_for(run_dir: Path, at_home: str | None) -> str | None:
    """The mount point to bind into a jail.  `at_home`: home's `recorded_mount_point`; release 0.2.0 sends none."""
    path = mounted_here(run_dir)
    return path if at_home in (None, path) else None


def device_at(mount_point: str) -> int | None:
    """The device number of the uppermost mount there, or None unless that is /mfs."""
    top = next((mount for mount in reversed(read_mounts("self")) if mount.point == mount_point), None)
    return top.device if top is not None and top.kind == KIND else None


def detach_ours(mount_point: str) -> None:
    """Detach the /mfs mounts at `mount_point`, live or stale. Other file systems stay mounted."""
    for _ in range(_STACKED_MOUNTS):
        if device_at(mount_point) is None or not detach(mount_point):
            return
