"""Makes the READs of one connection conditional if the host's cache has their bytes, and fills that cache.

Jobs that read one file soon run in step.  So a READ of pages that are being fetched waits for them, but not for long.
"""

from __future__ import annotations

import contextlib
import logging
from typing import Final

from migrated.core.x86 import PAGE_BYTES
from migrated.mfs.client.file_cache import CachedRange, FileCache
from migrated.mfs.protocol.conditional_reads import CACHED_BYTES_MIN, UNCHANGED, condition_for
from migrated.mfs.protocol.content_digests import parse_content_message
from migrated.mfs.protocol.fuse_structs import READ_IN
from migrated.mfs.protocol.fuse_wire import HEADER_BYTES, REPLY_HEADER_BYTES, reply

_log = logging.getLogger(__name__)
RETRY_MS: Final = 10
_WAIT_S: Final = 0.5
_FILES_MAX: Final = 8192


class CachedReads:
    """Requests are known by their `unique`.  `waiting`: those to pass to `prepare` again, every RETRY_MS."""

    def __init__(self, cache: FileCache) -> None:
        self._cache = cache
        self._files: dict[int, tuple[bytes, int]] = {}
        """By node id: the version and the size."""
        self._sent: dict[int, tuple[CachedRange, bytes]] = {}
        self._deadlines_s: dict[int, float] = {}
        self._has_failed = False
        self.waiting: dict[int, bytes] = {}

    def record(self, message: memoryview) -> None:
        """Apply a CONTENT message."""
        node_id, size_bytes, version, _ = parse_content_message(message)
        self.forget(node_id)
        if CACHED_BYTES_MIN <= size_bytes < 1 << 62:
            self._files[node_id] = version, size_bytes
        if len(self._files) > _FILES_MAX:
            self.forget(next(iter(self._files)))

    def forget(self, node_id: int) -> None:
        """Let further reads of this file pass the cache by."""
        self._files.pop(node_id, None)

    def prepare(self, unique: int, node_id: int, read: memoryview, now: float) -> bytes | None:
        """What to append to a READ before it goes to home; None if it is `waiting` instead."""
        deadline_s = self._deadlines_s.pop(unique, now + _WAIT_S)
        try:
            return self._begin(unique, node_id, read)
        except BlockingIOError:
            if now < deadline_s:
                self.waiting[unique], self._deadlines_s[unique] = bytes(read), deadline_s
                return None
        except OSError as error:
            self._note_failure(error)
            self.forget(node_id)
        return b""

    def _begin(self, unique: int, node_id: int, read: memoryview) -> bytes:
        if (pages := self._range_of(node_id, read)) is None:
            return b""
        with contextlib.ExitStack() as unused:
            unused.callback(pages.close)
            if not (data := pages.load()) and not pages.claim():
                raise BlockingIOError
            self._sent[unique] = pages, data
            unused.pop_all()
        return condition_for(data) if data else b""

    def _range_of(self, node_id: int, read: memoryview) -> CachedRange | None:
        if node_id not in self._files:
            return None
        args, (version, size_bytes) = READ_IN.unpack(read, HEADER_BYTES), self._files[node_id]
        if (args.offset | args.size) % PAGE_BYTES or args.offset >= size_bytes:
            return None
        pages = self._cache.open(version, size_bytes, args.offset, min(args.offset + args.size, size_bytes))
        if pages is None:
            self.forget(node_id)
        return pages

    def complete(self, unique: int, error: int, message: memoryview) -> memoryview:
        """The reply for the kernel, from home's reply to a READ.  `error`: the negative errno in it, or 0."""
        if unique not in self._sent:
            return message
        pages, data = self._sent.pop(unique)
        try:
            with contextlib.closing(pages):
                pages.store(message[REPLY_HEADER_BYTES:])
        except OSError as failure:
            self._note_failure(failure)
        return memoryview(reply(unique, data)) if data and error == -UNCHANGED else message

    def _note_failure(self, error: OSError) -> None:
        if not self._has_failed:
            self._has_failed = True
            _log.warning("mfs.cache_failed", extra={"why": str(error)})
