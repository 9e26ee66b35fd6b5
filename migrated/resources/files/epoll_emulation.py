"""Makes epoll_ctl(2) reject a regular file of MFS if the kernel at home would reject it.

epoll takes only files that can be polled.  Every file of FUSE can be, but no file on a disk.  Programs act on the
answer: Go offers epoll each file that it opens.  A set with such a file could not be restored at home.
Source: do_epoll_ctl in the kernel's fs/eventpoll.c.
"""

import errno
import os
import re
import stat
from collections.abc import Mapping
from typing import Final

from migrated.core.devices import mount_point
from migrated.linux.cached_stat import stat_cached
from migrated.linux.seccomp_notify import InterceptedCall

_MOUNT_TABLE: Final = re.compile(r"/proc/\d+/mount(s|info)")
_POLLABLE: Final = frozenset({"fuse", "fuseblk", "virtiofs", "sysfs", "cgroup", "cgroup2"})
"""The file systems that MFS serves, and whose regular files can be polled at home too."""


def watches_mounts(call: InterceptedCall) -> bool:
    """Whether the call concerns a mount table.  A host has only a copy of home's, which reports no changes."""
    try:
        return bool(_MOUNT_TABLE.fullmatch(os.readlink(f"/proc/{call.tid}/fd/{call.integer(2)}")))
    except OSError:  # the descriptor is not open
        return False


def epoll_error(call: InterceptedCall, file_systems: Mapping[str, str]) -> int | None:
    """EPERM, or None if the host's kernel gives the same answer as home's.  Does not block.

    The caller's root must be on MFS.  `file_systems` maps home's mount points to their types.
    """
    process = f"/proc/{call.tid}"
    target = f"{process}/fd/{call.integer(2)}"
    try:
        status = stat_cached(target)
        if not stat.S_ISREG(status.st_mode) or status.st_dev != stat_cached(f"{process}/root").st_dev:
            return None
        os.readlink(f"{process}/fd/{call.integer(0)}")
        file_system = file_systems.get(mount_point(os.readlink(target), file_systems), "")
    except OSError:  # one of the two descriptors is not open, which the kernel checks first
        return None
    return None if file_system.partition(".")[0] in _POLLABLE else errno.EPERM  # as in fuse.sshfs
