"""Emulates fstatfs(2) so that home's files report their file system type at home instead of FUSE.

Programs act on the type: `tail -F` gives up on a file that it considers remote.  Home sends the type names; the magic
numbers are from linux/magic.h.
"""

from __future__ import annotations

import ctypes
import os
import struct
from collections.abc import Mapping
from typing import Final

from migrated.core.devices import mount_point
from migrated.linux.libc import libc
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.relay.emulated_syscalls import EmulatedSyscalls

_FUSE: Final = 0x65735546
_STATFS_BYTES: Final = 120
MAGIC: Final = {
    "bcachefs": 0xCA451A4E,
    "btrfs": 0x9123683E,
    "cgroup": 0x27E0EB,
    "cgroup2": 0x63677270,
    "ext2": 0xEF53,
    "ext3": 0xEF53,
    "ext4": 0xEF53,
    "f2fs": 0xF2F52010,
    "overlay": 0x794C7630,
    "ramfs": 0x858458F6,
    "sysfs": 0x62656572,
    "tmpfs": 0x01021994,
    "xfs": 0x58465342,
    "zfs": 0x2FC12FC1,
}
"""The magic numbers of local file systems.  Files on any other type keep reporting FUSE."""


class FstatfsEmulator(EmulatedSyscalls):
    """Answers fstatfs(2) for one guest.  `kinds` maps home's mount points to their file system types."""

    def __init__(self) -> None:
        super().__init__()
        self.kinds: Mapping[str, str] = {}

    def _result(self, call: InterceptedCall) -> tuple[int, bytes] | None:
        try:
            fd = os.open(f"/proc/{call.tid}/fd/{call.integer(0)}", os.O_PATH | os.O_CLOEXEC)
        except OSError:
            return None
        try:
            buffer = ctypes.create_string_buffer(_STATFS_BYTES)
            path = os.readlink(f"/proc/self/fd/{fd}")
            magic = MAGIC.get(self.kinds.get(mount_point(path, self.kinds), ""))
            if magic is None or libc.fstatfs(fd, buffer) or struct.unpack_from("=q", buffer)[0] != _FUSE:
                return None
        finally:
            os.close(fd)
        struct.pack_into("=q", buffer, 0, magic)
        return call.words[1], buffer.raw
