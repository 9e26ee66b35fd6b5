"""Makes the READs of one connection conditional if the host's cache has their bytes, and fills that cache.

Jobs that read one file soon run in step.  So a READ of pages that are being fetched waits for them, but not for long.

Only a thread of its own touches the cache.  The proxy waits for that thread as long as a slow network would take for
the same bytes.  If the disk is slower still, or stalls, the READs pass the cache by for a while.
"""

import contextlib
import logging
import time
from concurrent.futures import Future, ThreadPoolExecutor, wait
from typing import Final

from migrated.core.x86 import PAGE_BYTES
from migrated.mfs.client.file_cache import CachedRange, FileCache
from migrated.mfs.protocol.conditional_reads import CACHED_BYTES_MIN, UNCHANGED, condition_for
from migrated.mfs.protocol.content_digests import parse_content_message
from migrated.mfs.protocol.fuse_structs import READ_IN
from migrated.mfs.protocol.fuse_wire import HEADER_BYTES, REPLY_HEADER_BYTES, reply
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
RETRY_MS: Final = 10
_WAIT_S: Final = 0.5
_FILES_MAX: Final = 8192
READ_BYTES_MIN: Final = 32 << 10
"""A smaller READ passes the cache by. Its bytes cross a gigabit link in less time than the cache takes for them."""
_STALL_S: Final = scaled(0.5)
_SLOWEST_BYTES_S: Final = 5e6
"""The disk may fall behind this rate by _STALL_S."""
_BYPASS_S: Final = 10.0
_Loaded = tuple[CachedRange, bytes]
"""A range, and its contents; empty if this proxy is to fetch them."""


class CachedReads:
    """Requests are known by their `unique`.  `waiting`: those to pass to `prepare` again, every RETRY_MS."""

    def __init__(self, cache: FileCache) -> None:
        self._cache = cache
        self._disk = ThreadPoolExecutor(1, thread_name_prefix="cache")
        self._files: dict[int, tuple[bytes, int]] = {}
        """By node id: the version and the size."""
        self._sent: dict[int, _Loaded] = {}
        self._deadlines_s: dict[int, float] = {}
        self._may_wait_s = _STALL_S
        self._bypassed_until_s = 0.0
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
        if node_id not in self._files or now < self._bypassed_until_s:
            return b""
        args, (version, size_bytes) = READ_IN.unpack(read, HEADER_BYTES), self._files[node_id]
        if args.size < READ_BYTES_MIN or (args.offset | args.size) % PAGE_BYTES or args.offset >= size_bytes:
            return b""
        loading = self._disk.submit(self._load, version, size_bytes, args.offset, args.size)
        if not self._wait_for(loading, args.size):
            return b""
        try:
            loaded = loading.result()
        except BlockingIOError:
            if now >= deadline_s:
                return b""
            self.waiting[unique], self._deadlines_s[unique] = bytes(read), deadline_s
            return None
        if loaded is None:
            self.forget(node_id)
            return b""
        _, data = self._sent[unique] = loaded
        return condition_for(data) if data else b""

    def complete(self, unique: int, error: int, message: memoryview) -> memoryview:
        """The reply for the kernel, from home's reply to a READ.  `error`: the negative errno in it, or 0."""
        if unique not in self._sent:
            return message
        pages, data = self._sent.pop(unique)
        self._disk.submit(self._store, pages, bytes(message[REPLY_HEADER_BYTES:])).add_done_callback(Future.result)
        return memoryview(reply(unique, data)) if data and error == -UNCHANGED else message

    def _wait_for(self, loading: Future[_Loaded | None], size_bytes: int) -> bool:
        """Returns False if the disk is too slow.  A load follows the earlier stores, so these cannot pile up."""
        began_s, may_wait_s = time.monotonic(), min(_STALL_S, self._may_wait_s + scaled(size_bytes / _SLOWEST_BYTES_S))
        if wait([loading], may_wait_s).done:
            self._may_wait_s = may_wait_s - (time.monotonic() - began_s)
            return True
        self._note_failure("its disk is too slow")
        self._bypassed_until_s = float("inf")
        self._disk.submit(self._after_stall, loading).add_done_callback(Future.result)
        return False

    def _after_stall(self, loading: Future[_Loaded | None]) -> None:
        """In the thread."""
        self._may_wait_s, self._bypassed_until_s = _STALL_S, time.monotonic() + _BYPASS_S
        with contextlib.suppress(BlockingIOError):
            if (unused := loading.result()) is not None:
                unused[0].close()

    def _load(self, version: bytes, size_bytes: int, offset: int, length: int) -> _Loaded | None:
        """In the thread.  None if the cache cannot have the file.  Raises BlockingIOError if the range is claimed."""
        try:
            if (pages := self._cache.open(version, size_bytes, offset, min(offset + length, size_bytes))) is None:
                return None
            with contextlib.ExitStack() as unused:
                unused.callback(pages.close)
                if (data := pages.load()) or pages.claim():
                    unused.pop_all()
                    return pages, data
        except OSError as error:
            self._note_failure(str(error))
            return None
        raise BlockingIOError

    def _store(self, pages: CachedRange, data: bytes) -> None:
        """In the thread."""
        try:
            with contextlib.closing(pages):
                pages.store(data)
        except OSError as error:
            self._note_failure(str(error))

    def _note_failure(self, why: str) -> None:
        if not self._has_failed:
            self._has_failed = True
            _log.warning("mfs.cache_failed", extra={"why": why})
