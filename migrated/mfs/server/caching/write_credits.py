"""Grants of write-behind credit, given while a file's disk has room."""

import os
from typing import Final

from migrated.linux.disks.file_systems import ROOM_BYTES, file_system_of, room_bytes
from migrated.mfs.protocol.extensions import Extension
from migrated.mfs.protocol.fuse_wire import notification
from migrated.mfs.protocol.inode import Key
from migrated.mfs.protocol.write_behind import CREDIT_BODY, CREDIT_LIFETIME_S
from migrated.mfs.server.open_file import ServedFile

CREDIT_BYTES: Final = 16 << 20


class Credits:
    """Grants write-behind credit, and caches which disks have room. `now` is in monotonic seconds."""

    def __init__(self) -> None:
        self._disks: dict[tuple[int, int, int], tuple[float, bool]] = {}  # by device, and the owners that are charged
        self._inherited: dict[Key, set[int]] = {}  # the handles of inherited files that have a credit

    def withdrawal(self, key: Key) -> bytes:
        """The messages that end the credits of inherited files with this key, once the kernel has it by a name too.

        Each write must then invalidate the attributes of that other inode before it returns.
        """
        handles = self._inherited.pop(key, ())
        return b"".join(notification(Extension.CREDIT, CREDIT_BODY.pack(handle, 0)) for handle in handles)

    def closed(self, handle: int, file: ServedFile) -> None:
        """Forget an open file."""
        if (handles := self._inherited.get(file.node.key)) is not None:
            handles.discard(handle)
            if not handles:
                del self._inherited[file.node.key]

    def of(self, handle: int, file: ServedFile, size_bytes: int, now: float) -> bytes:
        """Build the credit message for `file`. Empty if its disk or a quota is nearly full."""
        status = os.fstat(file.fd)
        disk = status.st_dev, status.st_uid, status.st_gid
        looked_s, is_roomy = self._disks.get(disk, (-CREDIT_LIFETIME_S, False))
        if now - looked_s >= CREDIT_LIFETIME_S:
            is_roomy = room_bytes(file.fd) >= ROOM_BYTES and file_system_of(file.fd).has_large_files
            self._disks[disk] = now, is_roomy
        if file.node.is_inherited:
            self._inherited.setdefault(file.node.key, set()).add(handle)
        return notification(Extension.CREDIT, CREDIT_BODY.pack(handle, size_bytes)) if is_roomy else b""
