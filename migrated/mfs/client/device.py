"""Reads requests from /dev/fuse and writes replies, on an asyncio loop.

The caller keeps owning the descriptor. It must not touch a path below the mount from the same loop, which would
deadlock.
"""

import asyncio
import errno
import logging
from collections.abc import Callable
from typing import Final

from migrated.linux.buffers import buffer
from migrated.mfs.client.uid_swap import read_request, write_reply
from migrated.mfs.protocol.fuse_structs import Buffer

log = logging.getLogger(__name__)

REQUESTS_PER_TURN: Final = 32
"""Requests to read before yielding to the event loop."""
_GONE: Final = (errno.ENODEV, errno.EBADF)


class FuseDevice:
    """A mounted, non-blocking FUSE descriptor whose requests are at most `limit_bytes` long.

    `take` is called with each request and must not raise. It can return False to skip the next read when no further
    request is likely.
    """

    def __init__(self, fd: int, limit_bytes: int, take: Callable[[bytes], bool | None]) -> None:
        self.fd = fd
        self._buffer = buffer(limit_bytes)
        self._take = take
        self._ended = asyncio.Event()

    async def run(self) -> None:
        """Take requests until the file system is unmounted, or cancelled."""
        loop = asyncio.get_running_loop()
        loop.add_reader(self.fd, self._readable)
        try:
            await self._ended.wait()
        finally:
            loop.remove_reader(self.fd)

    def end(self) -> None:
        """Make `run` return."""
        self._ended.set()

    def send(self, message: Buffer) -> None:
        """Write one reply to the kernel. It is dropped if its request no longer exists."""
        try:
            write_reply(self.fd, message)
        except OSError as error:
            # ENOENT: the calling process was killed and its request is gone.
            if error.errno != errno.ENOENT and error.errno not in _GONE:
                log.warning("fuse.write_failed", extra={"error": error.strerror})

    def _readable(self) -> None:
        for _ in range(REQUESTS_PER_TURN):
            try:
                count = read_request(self.fd, self._buffer)
            except BlockingIOError:
                return
            except OSError as error:
                if error.errno in (errno.ENOENT, errno.EINTR):
                    continue
                if error.errno not in _GONE:
                    log.warning("fuse.read_failed", extra={"error": error.strerror})
                self._ended.set()
                return
            if self._take(bytes(self._buffer[:count])) is False:
                return
