"""The tests of a file system that `migrated.linux.disks.file_systems` has replaced."""

from __future__ import annotations

from typing import Final

from migrated.linux.disks.file_systems import file_system_of
from migrated.linux.disks.quotas import quota_left_bytes

NETWORK_TYPES: Final = frozenset({"nfs", "nfs4", "cifs", "smb3", "ceph", "afs", "9p", "ncpfs", "lustre", "glusterfs"})


def may_have_quotas(fd: int) -> bool:
    """Whether a write to this file may fail because of a quota."""
    return bool(quota_left_bytes(fd, by_subvolume=file_system_of(fd).has_subvolumes))
