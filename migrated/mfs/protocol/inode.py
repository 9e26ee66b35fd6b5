"""The file server's record of one inode that the host's kernel knows. Plain data."""

from __future__ import annotations

import os

from migrated.mfs.protocol.file_origin import FileOrigin

Key = tuple[int, int]


class Inode:
    """One inode.

    `fd` is -1 while the node is closed. `refs` counts the kernel's lookups plus closed children, and `handles` counts
    the guest's open files.
    """

    __slots__ = (
        "fd", "handles", "has_open_lease", "id", "is_inherited", "is_read_cached", "is_uncached", "key", "kind",
        "listed", "name", "origin", "pages", "parent", "refs", "sent", "told", "used", "used_fd",
    )  # fmt: skip

    def __init__(self, number: int, fd: int, key: Key, kind: int, parent: Inode | None, name: bytes) -> None:
        self.id = number
        self.fd = fd
        self.key = key
        self.kind = kind
        self.parent = parent
        self.name = name
        self.refs = 1
        self.handles = 0
        self.is_uncached = self.is_read_cached = False  # how the current handles use the page cache
        self.used = False
        self.listed = (0, 0.0)  # ctime at the kernel's last listing, and when that listing expires
        self.sent = (0, 0)  # mtime and size of the contents last pushed to the kernel's cache
        self.used_fd = -1  # the descriptor of one of the guest's open handles
        self.origin: FileOrigin | None = None  # at the last open, if the server keeps undo logs
        # Only on a standing connection:
        self.told: tuple[int, ...] = ()  # the attributes that the kernel may have cached
        self.pages = (0, 0.0)  # ctime at the last open, and from when an open keeps the kernel's cached pages
        self.has_open_lease = False
        self.is_inherited = False  # a second node for a file, see mfs/server/standing/inherited_files.py

    def is_like(self, status: os.stat_result) -> bool:
        """Whether `status` appears to describe this inode. Not certain, since inode numbers are reused."""
        return (status.st_dev, status.st_ino) == self.key and status.st_mode & 0o170000 == self.kind
