"""Device numbers for a tree that has been with a shim of release 0.2.0, which knows no tags (see core/devices.py).

Such a shim keeps the numbers only for a tree that walks directories, and finds a file's device by its path.
"""

from __future__ import annotations

import os
import stat
from typing import Final

from migrated.core.devices import KnownDevices, mix_in_device, mount_point, split_atime

_OWN_ROOTS: Final = ("/proc", "/sys", "/dev")


def translate_by_path(
    known: KnownDevices, served: int, fd: int, device: int, inode: int, atime_s: int, mode: int
) -> tuple[int, int, int]:
    """A `stat_emulation.Translate`, given the first two arguments.  `served`: MFS's device, or 0 for a local guest."""
    path = os.readlink(f"/proc/self/fd/{fd}")
    if device != served if served else path.startswith(_OWN_ROOTS):
        return device, inode, atime_s
    number = known.home.get(mount_point(path, known.home), 0)
    if stat.S_ISDIR(mode) and number != known.home.get("/", 0) and bool(served) != bool(known.instead):
        inode = mix_in_device(inode, number)  # between MFS's numbering and home's
    return known.instead or number or device, inode, split_atime(atime_s)[0] if served else atime_s
