"""What the kernel of one compiler jail has of a regular file or a listed directory.  Plain data."""

from __future__ import annotations

import os
from dataclasses import dataclass

from migrated.mfs.protocol.file_origin import FileOrigin


@dataclass(slots=True)
class CachedFile:
    """`status`: as it was sent last.  `mount_flags`: from statvfs(3).  `origin`: of contents that came with a lookup.

    The kernel's pages are current while `pages` is the very object that `Inode.pages` is.
    """

    status: os.stat_result
    is_local: bool = True
    mount_flags: int = 0
    has_name: bool = False
    pages: tuple[int, float] | None = None
    origin: FileOrigin | None = None
