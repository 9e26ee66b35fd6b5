"""The device numbers that a migrated process has seen in stat(2) and must keep seeing.  Pure."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

_DEVICE_SHIFT = 44


class KnownDevices(msgspec.Struct):
    """The device numbers that must not change for a process tree that is walking through directories.

    `home`: the number of each of home's file systems, by mount point.  `instead`, if not 0, replaces them all: it is
    the single number that home's files had on the host where the walk began.
    """

    home: dict[str, int]
    instead: int = 0


def mix_in_device(inode: int, device: int) -> int:
    """The inode number that the file server reports for a directory on another device than the root's.

    Applying the function again gives back the real inode number.
    """
    return inode ^ (device & 0xFFFF) << _DEVICE_SHIFT


def without_device(inode: int) -> int:
    """The bits of a directory's inode number that `mix_in_device` does not change."""
    return inode & ~(0xFFFF << _DEVICE_SHIFT)


def mount_point(path: str, mounts: Mapping[str, object]) -> str:
    """The innermost of `mounts` that contains `path`; "" if there is none."""
    while path not in mounts and path != "/":
        path = path.rpartition("/")[0] or "/"
    return path if path in mounts else ""
