"""In the file server: tells the proxy the digests of large system files, which the host may have too.

A digest is withdrawn before any reply that could show the host's kernel a newer state of the file.
"""

import os
from typing import Final

from migrated.mfs.protocol.conditional_reads import CACHED_BYTES_MIN
from migrated.mfs.protocol.content_digests import DigestTable, content_message, is_system_file, version_of
from migrated.mfs.protocol.inode import Inode, Key

MAX_OFFERS: Final = 4096


class ContentOffers:
    """The digests that one proxy has been told. The working directory must be /proc/self/fd."""

    def __init__(self, table: DigestTable) -> None:
        self._table = table
        self._offered: dict[Key, tuple[int, int]] = {}  # node id and ctime

    def offer(self, fd: int, node: Inode, status: os.stat_result) -> bytes:
        """The messages to send before the reply to an open of `fd`. May block to read the whole file."""
        if self._offered.get(node.key) == (node.id, status.st_ctime_ns):
            return b""
        withdrawal = self._withdraw(node.key)
        if not is_system_file(status) or len(self._offered) >= MAX_OFFERS:
            return withdrawal
        try:
            path = os.readlink(str(fd))
            digest = self._table.digest(fd, status) if path.startswith(self._table.trees) else b""
        except OSError:  # the guest's own read will get the error, if it is the file's
            return withdrawal
        if not digest:
            return withdrawal
        self._offered[node.key] = node.id, status.st_ctime_ns
        return withdrawal + content_message(node.id, status.st_size, digest, os.fsencode(path))

    def version(self, node: Inode, status: os.stat_result) -> bytes:
        """The message that names a large file without a digest for the host's cache.  It needs no withdrawal."""
        is_named = status.st_size >= CACHED_BYTES_MIN and not self.has(node.key)
        return content_message(node.id, status.st_size, version_of(status)) if is_named else b""

    def has(self, key: Key) -> bool:
        """Whether the host may read this file from its own disk."""
        return key in self._offered

    def withdrawal(self, status: os.stat_result) -> bytes:
        """The message to send before a reply that rests on `status`. Empty unless an offered file has changed."""
        offered = self._offered.get(key := (status.st_dev, status.st_ino))
        return b"" if offered is None or offered[1] == status.st_ctime_ns else self._withdraw(key)

    def _withdraw(self, key: Key) -> bytes:
        offered = self._offered.pop(key, None)
        return b"" if offered is None else content_message(offered[0])
