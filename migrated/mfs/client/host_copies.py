"""Answers reads of home's system files from the host's files of the same path, if their contents are equal.

Home states a digest when such a file is opened. The proxy compares it with that of the host's file at the first read,
and after every read checks that this file has not changed. Names, attributes and permissions remain home's. In any
doubt the read goes to home.
"""

import os
from typing import Final

from migrated.mfs.protocol.content_digests import DigestTable, is_system_file, parse_content_message, version_of
from migrated.mfs.protocol.fuse_structs import READ_IN
from migrated.mfs.protocol.fuse_wire import HEADER_BYTES, reply

MAX_FILES: Final = 8192
_OPEN_FLAGS: Final = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC


class _Offer:
    """Home's statement about a file. `version` is that of the host's file once it has been found equal."""

    __slots__ = ("digest", "path", "size", "version")

    def __init__(self, path: bytes, size: int, digest: bytes) -> None:
        self.path = path
        self.size = size
        self.digest = digest
        self.version = b""


class HostCopies:
    """The files of one connection that the host may have too. `root` is the directory that has the host's /usr."""

    def __init__(self, table: DigestTable, root: str = "") -> None:
        self._table = table
        self._root = os.fsencode(root)
        self._offers: dict[int, _Offer] = {}

    def record(self, message: memoryview) -> None:
        """Apply a CONTENT message."""
        node_id, size, digest, path = parse_content_message(message)
        self.forget(node_id)
        if os.fsdecode(path).startswith(self._table.trees) and b"\0" not in path and len(self._offers) < MAX_FILES:
            self._offers[node_id] = _Offer(self._root + path, size, digest)

    def forget(self, node_id: int) -> None:
        """Let further reads of this file go to home."""
        self._offers.pop(node_id, None)

    def answer(self, unique: int, node_id: int, read: memoryview) -> bytes:
        """The reply to a READ, or empty if it must go to home. Blocks on the host's disk."""
        if (offer := self._offers.get(node_id)) is None:
            return b""
        args = READ_IN.unpack(read, HEADER_BYTES)
        try:
            data = self._read(offer, args.size, args.offset)
        except OSError:  # the host lacks the file, or cannot read it
            data = None
        if data is None:
            self.forget(node_id)
            return b""
        return reply(unique, data)

    def _read(self, offer: _Offer, size: int, offset: int) -> bytes | None:
        if not offer.version and not _may_be_equal(offer):
            return None
        fd = os.open(offer.path, _OPEN_FLAGS)
        try:
            if not offer.version:
                status = os.fstat(fd)
                if not is_system_file(status) or self._table.digest(fd, status) != offer.digest:
                    return None
                offer.version = version_of(status)
            data = os.pread(fd, size, offset)
            return data if version_of(os.fstat(fd)) == offer.version else None
        finally:
            os.close(fd)


def _may_be_equal(offer: _Offer) -> bool:
    """Whether the path leads to a system file of the right size, without a link or ".." that could leave the tree."""
    if os.path.realpath(offer.path, strict=True) != offer.path:
        return False
    status = os.lstat(offer.path)
    return is_system_file(status) and status.st_size == offer.size
