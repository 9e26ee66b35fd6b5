"""Tells the files whose ctime can be trusted from those that a store to a shared mapping may change without it.

Only the first store to a clean page changes a file's times.  So a file is safe if a search of /proc has not found it
mapped for writing, and its ctime is older than that search.  The placer or home shim searches, and its file servers
read the result from shared memory.
"""

import mmap
import os
import struct
from collections.abc import Collection
from typing import Final

from migrated.mfs.protocol.inode import Key
from migrated.mfs.protocol.invalidation_order import InvalidationOrder
from migrated.mfs.server.caching.attr_leases import SETTLED_NS

FILES_MAX: Final = 16384
_HEAD: Final = struct.Struct("=qQ")  # when the search began, or 0 while the rest is written; the number of files
_KEY: Final = struct.Struct("=QQ")
_IS_WANTED: Final = _HEAD.size + FILES_MAX * _KEY.size


class MappedForWriting:
    """The result of the last search.  Create it before the fork.  No file is safe before the first `publish`."""

    def __init__(self) -> None:
        self._memory = mmap.mmap(-1, _IS_WANTED + 1)
        self._searched_ns = 0
        self._files: frozenset[Key] = frozenset()

    def publish(self, files: Collection[Key], searched_ns: int) -> None:
        """`searched_ns`: the time of day at which the search began.  With too many files the last result stays."""
        if len(files) <= FILES_MAX:
            _HEAD.pack_into(self._memory, 0, 0, len(files))
            for at, file in enumerate(files):
                _KEY.pack_into(self._memory, _HEAD.size + at * _KEY.size, *file)
            _HEAD.pack_into(self._memory, 0, searched_ns, len(files))

    def want_search(self) -> None:
        """In a server: a newer result would let the host keep more pages."""
        self._memory[_IS_WANTED] = True

    def takes_want(self) -> bool:
        """Whether `want_search` has been called since the last call of this method."""
        is_wanted, self._memory[_IS_WANTED] = self._memory[_IS_WANTED], False
        return bool(is_wanted)

    def update(self) -> frozenset[Key]:
        """In a server: take over a new result, if there is one.  Returns the files that are mapped."""
        searched_ns, count = head = _HEAD.unpack_from(self._memory)
        if searched_ns not in (0, self._searched_ns):
            keys = self._memory[_HEAD.size : _HEAD.size + count * _KEY.size]
            if _HEAD.unpack_from(self._memory) == head:
                self._searched_ns, self._files = searched_ns, frozenset(_KEY.iter_unpack(keys))
        return self._files

    def is_safe(self, status: os.stat_result) -> bool:
        """Whether the next change of the file will alter its ctime, by the result that `update` has taken."""
        is_older = status.st_ctime_ns < self._searched_ns - SETTLED_NS
        return is_older and (status.st_dev, status.st_ino) not in self._files


class SearchingOrder(InvalidationOrder):
    """The order of a shim that searches for mappings, and publishes the results in `mapped`."""

    def __init__(self, mapped: MappedForWriting) -> None:
        super().__init__()
        self.mapped = mapped
