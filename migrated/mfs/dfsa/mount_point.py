"""Where /mfs is mounted on this node.

Owns the file that tells it to the guests' shims, and taking the mount away.  Never touches the mount itself: whoever
serves it may be gone.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from migrated.linux.procfs import read_mounts
from migrated.mfs.protocol.mount import detach

KIND: Final = "fuse.mfs"
_STACKED_MOUNTS: Final = 64


def say_mounted(run_dir: Path, mount_point: str) -> None:
    """Tell `mounted_here` from now on."""
    (run_dir / "mfs" / "mount_point").write_text(mount_point)


def mounted_here(run_dir: Path) -> str | None:
    """The path at which the files of all nodes are mounted, None when they are not."""
    try:
        path = (run_dir / "mfs" / "mount_point").read_text()
    except OSError:
        return None
    return path if _kind_at(path) == KIND else None


def detach_ours(mount_point: str) -> None:
    """Take away mounts of ours, living or dead; another file system there stays."""
    for _ in range(_STACKED_MOUNTS):
        if _kind_at(mount_point) != KIND or not detach(mount_point):
            return


def _kind_at(mount_point: str) -> str:
    """Type of the uppermost file system mounted there, "" for none."""
    return next((mount.kind for mount in reversed(read_mounts("self")) if mount.point == mount_point), "")
