"""How the identity of a file, its device and inode number, is kept while a process is away.  Pure.

All of home's file systems are one FUSE mount on a host, and FUSE has no attribute for a device number.  The file server
therefore *tags* a file that is not on the device of home's root: it puts the number into the upper bits of the access
time.  Of all attributes, that is one that the host's kernel neither changes nor acts on.
"""

import stat
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

_DEVICE_SHIFT = 44
_ATIME_BITS, _MINOR_BITS = 35, 20
_ATIME_LIMIT_S = 1 << _ATIME_BITS - 1
"""544 years.  That leaves 9 bits for a major number, and no file system has a larger one."""
_UNIQUE_MARK, _UNIQUE_MARK_SHIFT, _UNIQUE_BITS = 0x4D, 56, 40
FileIdentity = tuple[int, int]
"""st_dev and st_ino."""


class DeviceRow(NamedTuple):
    """A file of a host and its identity at home.  With the inode 0: all files of a device, which keep their inodes."""

    device: int
    inode: int
    home_device: int
    home_inode: int


@dataclass(frozen=True)
class Identities:
    """The identities at home of the files in one jail.  The default changes nothing.

    `served`: the device number of MFS.  `asks`: files that have no row must be looked up at home.
    `no_exec`: whether a mount point is noexec at home; those that are missing are not.
    """

    served: int = 0
    rows: tuple[DeviceRow, ...] = ()
    asks: bool = False
    no_exec: dict[str, bool] = field(default_factory=dict)

    def at_home(self, device: int, inode: int, atime_s: int, mode: int) -> tuple[int, int, int] | None:
        """The device, inode and access time at home of a file with this status; None if it must be looked up."""
        if device == self.served:
            atime_s, tagged = split_atime(atime_s)
            if tagged:
                return tagged, mix_in_device(inode, tagged) if stat.S_ISDIR(mode) else inode, atime_s
        for row in self.rows:
            if row.device == device and row.inode in (0, inode):
                return row.home_device, row.home_inode or inode, atime_s
        return None if self.asks else (device, inode, atime_s)


def tag_atime(atime_s: int, device: int) -> int:
    """An access time, tagged with `device` unless that is 0, as a signed 64-bit number."""
    tag = (device >> 8 & 0x1FF) << _MINOR_BITS | device & 0xFF | device >> 12 & 0xFFF00
    tagged = (tag << _ATIME_BITS) + min(max(atime_s, -_ATIME_LIMIT_S), _ATIME_LIMIT_S - 1)
    return tagged - (tagged >> 63 << 64) if tagged > 0 else tagged


def split_atime(tagged: int) -> tuple[int, int]:
    """The access time and the device that `tag_atime` was given."""
    tag, biased_s = divmod((tagged + _ATIME_LIMIT_S) % (1 << 64), 1 << _ATIME_BITS)
    return biased_s - _ATIME_LIMIT_S, tag >> _MINOR_BITS << 8 | tag & 0xFF | (tag & 0xFFF00) << 12


def mix_in_device(inode: int, device: int) -> int:
    """The inode number that the file server reports for a directory on another device than the root's.

    Applying the function again gives back the real inode number.
    """
    return inode ^ (device & 0xFFFF) << _DEVICE_SHIFT


def without_device(inode: int) -> int:
    """The bits of a directory's inode number that `mix_in_device` does not change."""
    return inode & ~(0xFFFF << _DEVICE_SHIFT)


def unique_inode(inode: int, device: int) -> int:
    """The inode number in a compiler jail, which shows no tags and so has one device for all of home's files.

    A number too large to take the device is unlikely to occur on two devices, and stays as it is.
    """
    if inode >> _UNIQUE_BITS:
        return inode
    return _UNIQUE_MARK << _UNIQUE_MARK_SHIFT | (device & 0xFFFF) << _UNIQUE_BITS | inode


def real_inode(shown: int) -> int:
    """Undo `unique_inode`.  The numbers of a host's own files stay as they are."""
    return shown & (1 << _UNIQUE_BITS) - 1 if shown >> _UNIQUE_MARK_SHIFT == _UNIQUE_MARK else shown


def mount_point(path: str, mounts: Mapping[str, object]) -> str:
    """The innermost of `mounts` that contains `path`; "" if there is none."""
    while path not in mounts and path != "/":
        path = path.rpartition("/")[0] or "/"
    return path if path in mounts else ""
