"""Mounts and unmounts FUSE file systems without libfuse.

When the last copy of a mount's /dev/fuse descriptor is closed, the kernel aborts the connection and every waiting
process gets an error. Only `show_inner_root` accesses a path below the mount point, which waits for the server.
"""

import errno
import os
import stat
from typing import Final

from migrated.core.fuse_root import INNER_ROOT
from migrated.linux import fs_syscalls

DEVICE: Final = "/dev/fuse"
_NOT_MOUNTED: Final = (errno.EINVAL, errno.ENOENT)


def open_device(*, nonblocking: bool = True) -> int:
    """A new descriptor of /dev/fuse (close-on-exec); each one carries at most one mount. Raises OSError."""
    return os.open(DEVICE, os.O_RDWR | os.O_CLOEXEC | (os.O_NONBLOCK if nonblocking else 0))


def mount_fuse(
    fd: int,
    mountpoint: str | os.PathLike[str],
    *,
    fsname: str,
    subtype: str,
    flags: int = 0,
    max_read: int | None = None,
    allow_other: bool = True,
    default_permissions: bool = True,
    root_mode: int = stat.S_IFDIR,
) -> None:
    """Mount the file system behind `fd` (see open_device) at `mountpoint` as type fuse.<subtype>.

    flags: MS_* of mount(2). max_read in bytes. allow_other: users other than root may use it.
    default_permissions: the kernel checks mode bits. Returns before INIT is answered. Raises OSError.
    """
    options = [f"fd={fd}", f"rootmode={root_mode:o}", "user_id=0", "group_id=0"]
    if allow_other:
        options.append("allow_other")
    if default_permissions:
        options.append("default_permissions")
    if max_read is not None:
        options.append(f"max_read={max_read}")
    fs_syscalls.mount(fsname, os.fspath(mountpoint), f"fuse.{subtype}", flags, ",".join(options))


def show_inner_root(mountpoint: str | os.PathLike[str]) -> None:
    """Replace the mount by its subdirectory INNER_ROOT (see core/fuse_root.py).

    Waits for the server; raises OSError.
    """
    root_fd = fs_syscalls.clone_tree(os.path.join(mountpoint, INNER_ROOT))
    try:
        detach(mountpoint)
        fs_syscalls.attach_tree(root_fd, os.fspath(mountpoint))
    finally:
        os.close(root_fd)


def detach(mountpoint: str | os.PathLike[str]) -> bool:
    """Lazily unmount what is mounted at `mountpoint`; True when something was. Never waits for the server."""
    try:
        fs_syscalls.umount(os.fspath(mountpoint), fs_syscalls.MNT_DETACH | fs_syscalls.UMOUNT_NOFOLLOW)
    except OSError as error:
        if error.errno in _NOT_MOUNTED:
            return False
        raise
    return True
