"""The file server's record of one inode that the host's kernel knows. Plain data."""

import os
import stat
from typing import Final

from migrated.mfs.protocol.file_origin import FileOrigin

Key = tuple[int, int]
UNKNOWN_CTIME: Final = -1
"""In `Inode.pages`: the cached pages may belong to any version."""
_NEVER_OPENED: Final = 0
_DROPPING_S: Final = 0.1
"""The pages are dropped by the process that opens the file, which another process can overtake for this long."""


class Inode:
    """One inode.

    `fd` is -1 while the node is closed. `refs` counts the kernel's lookups plus closed children, and `handles` counts
    the guest's open files.
    """

    __slots__ = (
        "ctime_and_links", "dropping_thread", "emptied_at", "fd", "growths", "handles", "has_grown", "has_old_pages",
        "has_open_lease", "has_shrunk", "id", "is_followed", "is_inherited", "is_overwritten", "is_read_cached",
        "is_uncached", "key", "kind", "listed", "may_use_pages", "mtime_ns", "name", "origin", "pages", "parent",
        "refs", "rights", "sent", "size_bytes", "told", "unsure_replies", "unsure_rights", "used", "used_fd",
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
        self.may_use_pages = True  # False if all of them only write, past that cache
        self.used = False
        self.listed = (0, 0.0)  # ctime at the kernel's last listing, and when that listing expires
        self.sent = (0, 0)  # mtime and size of the contents last pushed to the kernel's cache
        self.used_fd = -1  # the descriptor of one of the guest's open handles
        self.origin: FileOrigin | None = None  # at the last open, if the server keeps undo logs
        self.pages = (_NEVER_OPENED, 0.0)  # ctime at the last open, and from when an open keeps the cached pages
        self.emptied_at: tuple[int, ...] = ()  # see mfs/server/caching/refresh.py
        self.size_bytes, self.unsure_replies, self.has_grown = -1, 0, False  # likewise
        self.rights: tuple[int, ...] = ()  # likewise
        self.unsure_rights = 0  # likewise
        self.growths, self.has_shrunk = 0, False  # see growing_files.py; the second is of its last change of size
        self.mtime_ns: int | None = None  # in the last reply, unless the job has changed the file since
        self.ctime_and_links = 0, 0  # in the last reply
        self.is_overwritten = False  # whether others have changed or cut it while it was open
        self.has_old_pages = False  # whether a reply has told of that, and only the kernel drops its pages
        self.dropping_thread = 0  # the thread that has got that reply, and in which the kernel does so
        self.is_followed = False  # whether a read or seek has met a new size
        self.told: tuple[int, ...] = ()  # the attributes that the kernel may have cached
        # Only on a standing connection:
        self.has_open_lease = False
        self.is_inherited = False  # a second node for a file, see mfs/server/standing/inherited_files.py

    @property
    def is_changed_by_others(self) -> bool:
        """Whether it is open for cached reads, and others have made it grow or overwritten it (see growing_files)."""
        return self.is_read_cached and self.handles > 0 and (self.growths > 0 or self.is_overwritten)

    @property
    def needs_getattr(self) -> bool:
        """Whether the kernel may cache no attributes from other replies. For a FIFO, see client/fifo_opens.py."""
        return self.kind == stat.S_IFIFO or self.is_changed_by_others

    def keeps_pages(self, status: os.stat_result, now: float, *, shows_changes: bool) -> bool:
        """Record an open of the file, and return whether the host's kernel may keep the pages that it has.

        `shows_changes` says whether any further change of the contents will alter the ctime.
        """
        ctime_ns, valid_from_s = self.pages
        if ctime_ns not in (_NEVER_OPENED, status.st_ctime_ns):
            valid_from_s = now + _DROPPING_S
        self.pages = status.st_ctime_ns if shows_changes else UNKNOWN_CTIME, valid_from_s
        return now >= valid_from_s

    def is_like(self, status: os.stat_result) -> bool:
        """Whether `status` appears to describe this inode. Not certain, since inode numbers are reused."""
        return (status.st_dev, status.st_ino) == self.key and status.st_mode & 0o170000 == self.kind
