"""Where a jail may have /mfs.  Changes below it bypass home's file server, which must notice each path into it."""

from typing import Final

_USUAL_MOUNT_POINT: Final = "/mfs"


def cluster_paths(mount_point: str | None) -> tuple[str, ...]:
    """The paths at which a home with this mount point notices that a job enters /mfs."""
    return tuple({_USUAL_MOUNT_POINT, mount_point or _USUAL_MOUNT_POINT})
