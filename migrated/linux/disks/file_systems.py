"""What each type of file system can do, and how much room a user has on one.

Mechanisms ask the record, never a type's name.  A type that is not listed is trusted with nothing.
"""

import os
from typing import Final, NamedTuple

from migrated.linux.disks.quotas import quota_left_bytes
from migrated.linux.fs_syscalls import file_system_type

ROOM_BYTES: Final = 1 << 30
"""The room that write-behind and the undo log leave: more than can be filled in twice the lifetime of a credit."""


class FileSystem(NamedTuple):
    """`magic`: its type in statfs(2), if it `is_local`."""

    magic: int = 0
    is_local: bool = False
    """This kernel opens its files without asking a server."""
    is_served: bool = False
    """A server decides what root may do, and close(2) may report the error of an earlier write."""
    is_watched: bool = False
    """Its listings are complete, a file keeps its identity, and inotify and fanotify report every use of it."""
    times_show_stores: bool = True
    """A store through a new mapping changes the file's times, even if the page was read first."""
    has_large_files: bool = True
    """No write fails because a file has reached 4 GiB."""
    has_handles: bool = True
    """A file can be opened by its handle, which CRIU needs to dump an inotify watch."""
    has_subvolumes: bool = False
    """Each has its own device number in stat(2) and its own quota.  /proc lists them all under one other number."""
    counts_links: bool = True
    """An open file whose last name has been removed has a link count of 0."""


def _local(magic: int) -> FileSystem:
    return FileSystem(magic, is_local=True)


def _watched(magic: int) -> FileSystem:
    return FileSystem(magic, is_local=True, is_watched=True)


_UNKNOWN, _SERVED = FileSystem(), FileSystem(is_served=True)
_BY_NAME: Final = {
    **dict.fromkeys(("ext2", "ext3", "ext4"), _watched(0xEF53)),
    "xfs": _watched(0x58465342),
    "btrfs": _watched(0x9123683E)._replace(has_subvolumes=True),
    "f2fs": _watched(0xF2F52010),
    **dict.fromkeys(("tmpfs", "devtmpfs"), _watched(0x01021994)._replace(times_show_stores=False)),
    # A first write replaces the file by a copy, and the layers can be used directly.
    "overlay": _local(0x794C7630)._replace(has_handles=False, counts_links=False),
    "zfs": _local(0x2FC12FC1),
    "bcachefs": _local(0xCA451A4E),
    "squashfs": _local(0x73717368),
    "erofs": _local(0xE0F5E1E2),
    "ramfs": _local(0x858458F6),
    "sysfs": _local(0x62656572),
    "cgroup": _local(0x27E0EB),
    "cgroup2": _local(0x63677270),
    **dict.fromkeys(("vfat", "msdos"), _local(0x4D44)._replace(has_large_files=False)),
    **dict.fromkeys(("nfs", "nfs4", "cifs", "smb3", "ceph", "afs", "9p", "ncpfs", "fuse", "fuseblk"), _SERVED),
    **dict.fromkeys(("lustre", "glusterfs", "gpfs", "beegfs"), _SERVED),
}
_BY_MAGIC: Final = {one.magic: one for one in _BY_NAME.values() if one.is_local}


_SHARED_MAGICS: Final = frozenset(
    {
        0x6969, 0xFF534D42, 0xFE534D42, 0x00C36400, 0x5346414F, 0x6B414653,  # NFS, CIFS, SMB2, Ceph, OpenAFS, kAFS
        0x01021997, 0x65735546, 0x0BD00BD0, 0x47504653, 0x19830326,  # 9p, FUSE, Lustre, GPFS, BeeGFS
        0x01161970, 0x7461636F, 0x786F4256,  # GFS2, OCFS2, VirtualBox
    }
)  # fmt: skip


def is_changed_elsewhere(fd: int) -> bool:
    """Whether the files of this file system can change without this kernel's knowledge.  Raises OSError."""
    return file_system_type(fd) in _SHARED_MAGICS


def file_system_named(kind: str) -> FileSystem:
    """The record of a type in /proc/PID/mountinfo, such as "ext4" or "fuse.sshfs"."""
    return _BY_NAME.get(kind.partition(".")[0], _UNKNOWN)


def file_system_of(fd: int) -> FileSystem:
    """The record for an open file, which may be O_PATH.  It cannot tell `is_served`.  Raises OSError."""
    return _BY_MAGIC.get(file_system_type(fd), _UNKNOWN)


def room_bytes(fd: int, owners: tuple[int, int] | None = None) -> int:
    """How much can be added to an open file, or in a directory, before the disk or a quota is full.

    `owners`: the uid and gid of new files in the directory, if not this process's.  Raises OSError.
    """
    disk = os.fstatvfs(fd)
    quotas = quota_left_bytes(fd, owners, by_subvolume=file_system_of(fd).has_subvolumes)
    return min([disk.f_bavail * disk.f_frsize, *quotas])
