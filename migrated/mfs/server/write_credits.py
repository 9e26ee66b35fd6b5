"""Grants of write-behind credit, given while a file's disk has room."""

from __future__ import annotations

import os
from typing import Final

from migrated.linux import fs_syscalls
from migrated.mfs.protocol.fuse_wire import notification
from migrated.mfs.protocol.inode import Key
from migrated.mfs.protocol.write_behind import CREDIT, CREDIT_BODY, CREDIT_LIFETIME_S
from migrated.mfs.server.open_file import ServedFile

CREDIT_BYTES: Final = 16 << 20
ROOM_BYTES: Final = 1 << 30
"""Free space required for a credit: more than can be filled in twice the credit's lifetime."""
_FAT: Final = 0x4D44
"""Its files end at 4 GiB, and a job must get that error from its write."""


def has_room(fd: int, more_bytes: int = 0) -> bool:
    """Whether this file's disk has ROOM_BYTES and `more_bytes` free, and no quota for its user. Raises OSError."""
    disk = os.fstatvfs(fd)
    return disk.f_bavail * disk.f_frsize >= ROOM_BYTES + more_bytes and not fs_syscalls.may_have_quotas(fd)


class Credits:
    """Grants write-behind credit, and caches which disks have room. `now` is in monotonic seconds."""

    def __init__(self) -> None:
        self._disks: dict[int, tuple[float, bool]] = {}
        self._inherited: dict[Key, set[int]] = {}  # the handles of inherited files that have a credit

    def withdrawal(self, key: Key) -> bytes:
        """The messages that end the credits of inherited files with this key, once the kernel has it by a name too.

        Each write must then invalidate the attributes of that other inode before it returns.
        """
        handles = self._inherited.pop(key, ())
        return b"".join(notification(CREDIT, CREDIT_BODY.pack(handle, 0)) for handle in handles)

    def closed(self, handle: int, file: ServedFile) -> None:
        """Forget an open file."""
        if (handles := self._inherited.get(file.node.key)) is not None:
            handles.discard(handle)
            if not handles:
                del self._inherited[file.node.key]

    def of(self, handle: int, file: ServedFile, now: float) -> bytes:
        """Build the credit message for `file`. Empty if its disk is nearly full or its user may have a quota."""
        device = file.node.key[0]
        looked_s, is_roomy = self._disks.get(device, (-CREDIT_LIFETIME_S, False))
        if now - looked_s >= CREDIT_LIFETIME_S:
            is_roomy = has_room(file.fd) and fs_syscalls.file_system_type(file.fd) != _FAT
            self._disks[device] = now, is_roomy
        if file.node.is_inherited:
            self._inherited.setdefault(file.node.key, set()).add(handle)
        return notification(CREDIT, CREDIT_BODY.pack(handle, CREDIT_BYTES)) if is_roomy else b""
