"""Keeps the host from reading cached pages that a shared mapping at home has since overwritten.

No event reports a store to a mapping. The first store changes the file's ctime, and a search of /proc finds the
mappings that exist (see `MappedForWriting`). So the host keeps the pages of a data file only while its ctime is the
same and the last search vouches for it. That is checked at each open that home sees, and for the files that are open,
before each message from home that a job can observe, and before each reply that can tell it of another process's
change, such as a flag file. `now` is in monotonic seconds.

Libraries and installed files are exempt. Every program has some open, so every message would wait for a check.
"""

import contextlib
import os
from typing import Final

from migrated.linux.disks.file_systems import file_system_of
from migrated.mfs.protocol.inode import UNKNOWN_CTIME, Inode
from migrated.mfs.protocol.invalidation_order import InvalidationOrder
from migrated.mfs.server.caching.attr_leases import Slot
from migrated.mfs.server.standing.mapped_files import MappedForWriting
from migrated.probe.file_users import is_data_file, is_installed
from migrated.probe.paths import read_path

LISTING: Final = b"."
"""In place of a name: all names of a directory."""
Told = tuple[int, bytes | None]
"""The node that a reply is about, and the name in it, if any."""
_NEWS_MAX: Final = 1 << 14


def _is_elf(fd: int) -> bool:
    """Whether a file that is named like a library is one."""
    with contextlib.suppress(OSError):  # the job's own read will get the error
        return os.pread(fd, 4, 0) == b"\x7fELF"
    return False


class DataFiles:
    """The data files that the host has open for reading."""

    def __init__(self, mapped: MappedForWriting, order: InvalidationOrder) -> None:
        self._mapped, self._order = mapped, order
        self._open: dict[int, Inode] = {}
        self._news: set[int | Slot] = set()
        """The nodes and names that others may have changed since the last `check`."""

    def note_news(self, node_id: int, directory: int = 0, name: bytes = b"") -> None:
        """Another process may have changed this node, and this name and so its directory's listing."""
        if len(self._news) < _NEWS_MAX:
            self._news.update((node_id, (directory, name), (directory, LISTING)))

    def is_news(self, node_id: int, name: bytes | None) -> bool:
        """Whether a reply about a node, or a name in it, can tell of such a change.

        Any other reply must not cause a `check`: that drops the pages of each file that is new or on tmpfs.
        """
        return node_id in self._news or (node_id, name) in self._news or len(self._news) >= _NEWS_MAX

    def opened(self, node: Inode, fd: int, status: os.stat_result) -> bool:
        """Record an open for reading, before its reply. Returns whether it is a data file."""
        name = read_path(str(fd))
        if is_data := is_data_file(name, status) or not (is_installed(name, status) or _is_elf(fd)):
            self._open[node.id] = node
            self._order.set_reading(is_reading=True)
        return is_data

    def is_mapped(self, node: Inode) -> bool:
        """Whether the last search has found the file mapped for writing."""
        return node.key in self._mapped.update()

    def keeps_pages(self, node: Inode, fd: int, status: os.stat_result, now: float) -> bool:
        """Whether the host may keep the pages that it has of a file that a body opens.

        On tmpfs it never may: a store to a page that was read first changes no time there.
        """
        if not file_system_of(fd).times_show_stores:
            return node.keeps_pages(status, now, shows_changes=False)
        self._mapped.update()
        if not (is_safe := self._mapped.is_safe(status)):
            self._mapped.want_search()
        return node.keeps_pages(status, now, shows_changes=is_safe)

    def check(self, but: int = 0) -> list[Inode]:
        """The open files that may have changed, other than the node `but`. Blocks as long as stat(2) does."""
        self._news.clear()
        if self._open:
            self._mapped.update()
        changed = []
        for node in list(self._open.values()):
            if node.used_fd < 0:
                del self._open[node.id]
            elif node.id != but and not node.is_uncached and self._may_have_changed(node):
                changed.append(node)
        self._order.set_reading(is_reading=bool(self._open))
        return changed

    def _may_have_changed(self, node: Inode) -> bool:
        version = UNKNOWN_CTIME
        with contextlib.suppress(OSError):  # the job's own read will get the error
            is_safe = self._mapped.is_safe(status := os.fstat(node.used_fd))
            if is_safe and file_system_of(node.used_fd).times_show_stores:
                version = status.st_ctime_ns
        if version == node.pages[0] != UNKNOWN_CTIME:
            return False
        self._mapped.want_search()
        node.pages = version, node.pages[1]
        return True
