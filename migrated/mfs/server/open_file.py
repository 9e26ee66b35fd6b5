"""The file server's state for one open regular file."""

from __future__ import annotations

import os

from migrated.mfs.protocol.inode import Node
from migrated.mfs.server.shared_descriptions import CommonFile


class OpenFile:
    """An open regular file of the guest.  `is_restored`: it may be one that the original has open as well;
    `late_error`: that of a write which was answered ahead; `log`: see common_files.
    """

    __slots__ = ("fd", "is_restored", "late_error", "log", "node")

    def __init__(self, fd: int, node: Node) -> None:
        self.fd = fd
        self.node = node
        self.is_restored = False
        self.late_error = 0
        self.log: CommonFile | None = None

    def write(self, data: memoryview, offset: int, how: int) -> int:
        """Write what the guest's kernel has for `offset`; `how`: os.RWF_*.  The number of bytes; raises OSError."""
        if self.log is None or offset != self.log.next_offset or not self.log.is_at_end():
            return os.pwritev(self.fd, [data], offset, how)
        count = os.pwritev(self.log.fd, [data], -1, how)
        self.log.next_offset = offset + count
        return count

    def tell_late_error(self) -> None:
        """Raise OSError once for a write that was answered ahead, and failed."""
        if self.late_error:
            error, self.late_error = self.late_error, 0
            raise OSError(error, "an earlier write failed")
