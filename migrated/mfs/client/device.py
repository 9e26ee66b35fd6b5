"""A FUSE descriptor on an event loop: whole requests in, whole replies out.

Owns the traffic of /dev/fuse and the loop's turns.  The descriptor stays the caller's, who must not touch a path
below the mount from the same loop: it would wait for itself.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import os
from collections.abc import Callable
from typing import Final

from migrated.mfs.protocol.fuse_structs import Buffer

log = logging.getLogger(__name__)

REQUESTS_PER_TURN: Final = 32
"""Requests taken before the loop gets its turn again."""
_GONE: Final = (errno.ENODEV, errno.EBADF)


class FuseDevice:
    """`fd`: mounted and non-blocking.  `take` gets each request and must not raise; none exceeds `limit_bytes`.
    It returns False to spare the look for another request when there is most likely none.
    """

    def __init__(self, fd: int, limit_bytes: int, take: Callable[[bytes], bool | None]) -> None:
        self.fd = fd
        self._buffer = memoryview(bytearray(limit_bytes))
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

    def send(self, message: Buffer) -> None:
        """Give the kernel one reply.  One that nobody waits for any more is dropped."""
        try:
            os.write(self.fd, message)
        except OSError as error:
            # ENOENT: the visitor was killed and its request is gone.
            if error.errno != errno.ENOENT and error.errno not in _GONE:
                log.warning("fuse.write_failed", extra={"error": error.strerror})

    def _readable(self) -> None:
        for _ in range(REQUESTS_PER_TURN):
            try:
                count = os.readv(self.fd, [self._buffer])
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
