"""One inode known to the guest's kernel, as the table of nodes has it.  Plain data."""

from __future__ import annotations

import os

Key = tuple[int, int]


class Node:
    """One inode: `fd` is -1 while it is closed; `refs` counts the kernel's lookups and closed children, `handles` the
    guest's open files.
    """

    __slots__ = (
        "fd", "handles", "id", "is_read_cached", "is_uncached", "key", "kind", "listed", "name", "parent",
        "refs", "sent", "used", "used_fd",
    )  # fmt: skip

    def __init__(self, number: int, fd: int, key: Key, kind: int, parent: Node | None, name: bytes) -> None:
        self.id = number
        self.fd = fd
        self.key = key
        self.kind = kind
        self.parent = parent
        self.name = name
        self.refs = 1
        self.handles = 0
        self.is_uncached = self.is_read_cached = False  # by one of them, since there was none
        self.used = False
        self.listed = (0, 0.0)  # time of change at which the guest's kernel has listed it, and until when that is good
        self.sent = (0, 0)  # time of change and size of what the guest's kernel was given of it
        self.used_fd = -1  # of a file that the guest has open

    def is_like(self, status: os.stat_result) -> bool:
        """Whether that tells of this inode, as far as can be known: numbers are used again."""
        return (status.st_dev, status.st_ino) == self.key and status.st_mode & 0o170000 == self.kind
