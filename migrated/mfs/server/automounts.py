"""Recognizes automount points without mounting them.  Sources: fs/autofs/root.c, and statx(2)."""

import os
import struct
from typing import Final

from migrated.linux.fs_syscalls import file_system_type
from migrated.linux.syscalls import raw_statx

_AUTOFS_MAGIC: Final = 0x0187
_ATTRIBUTES: Final = struct.Struct("=8xQ240x")
_STATX_ATTR_AUTOMOUNT, _AT_STATX_DONT_SYNC = 0x1000, 0x4000
_LINKS_IF_EMPTY: Final = 2


def is_autofs(fd: int) -> bool:
    """Whether a descriptor is in a map of an automounter.  There, even stat(2) mounts a name that is not listed."""
    return file_system_type(fd) == _AUTOFS_MAGIC


def is_unmounted_point(fd: int, status: os.stat_result) -> bool:
    """Whether entering this directory may mount something.  Open `fd` with O_PATH and without O_DIRECTORY.

    autofs mounts only on its empty directories.  Other file systems mark their points, as NFS does for a submount.
    """
    if is_autofs(fd):
        return status.st_nlink == _LINKS_IF_EMPTY
    (attributes,) = _ATTRIBUTES.unpack(raw_statx(fd, _AT_STATX_DONT_SYNC, 0, _ATTRIBUTES.size))
    return bool(attributes & _STATX_ATTR_AUTOMOUNT)
