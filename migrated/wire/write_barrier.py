"""The write barrier: holds back a shim's messages until the other node has seen all earlier file operations.

A process that learns through a pipe, signal or socket that a file was written must find the new data, and the file
closed.  That holds at home (`migrated.mfs.protocol.request_order`), and on the host despite the kernel's caches
(`migrated.mfs.protocol.invalidation_order`).

A message has no time-out.  It waits until the other node answers, the MFS process exits or the link is given up.
"""

import asyncio
import contextlib
import os
from collections import deque
from collections.abc import Callable

from migrated.mfs.protocol.sequence import Order

_DRAINED_BYTES = 1 << 16


class WriteBarrier:
    """Passes frames to `write` in order, each after the file operations before it.  Used only in the shim's loop."""

    def __init__(self, order: Order, write: Callable[[bytes], None]) -> None:
        self._order = order
        self._write = write
        self._waiting: deque[tuple[int, bytes]] = deque()
        self._is_over = False
        self.waiting_bytes = 0

    @property
    def is_behind(self) -> bool:
        """Whether the other node has file operations outstanding, and can still complete them."""
        return not self._is_over and self._order.behind > 0

    def post(self, frame: bytes) -> None:
        """Write the frame as soon as the other node has completed the file operations begun so far."""
        self._order.poll()
        if not self._waiting:
            if not self.is_behind:
                self._write(frame)
                return
            asyncio.get_running_loop().add_reader(self._order.changed, self._flush)
        self._waiting.append((self._order.begun, frame))
        self.waiting_bytes += len(frame)

    def close(self) -> None:
        """Discard the frames that are held back."""
        if self._waiting:
            asyncio.get_running_loop().remove_reader(self._order.changed)
        self._waiting.clear()
        self.waiting_bytes = 0
        self._is_over = True

    async def passed(self, is_link_closed: Callable[[], bool] = lambda: False) -> None:
        """Wait until the other node has caught up and no frame is held back."""
        self._order.poll()
        while self._waiting or self.is_behind:
            if self._order.ends_with_link and is_link_closed():
                return
            if not self._waiting:
                self._drain_notifications()
            await asyncio.sleep(0.001)

    def _drain_notifications(self) -> None:
        with contextlib.suppress(BlockingIOError):
            if not os.read(self._order.changed, _DRAINED_BYTES):
                self._is_over = True  # the guest has no files any more, and will end

    def _flush(self) -> None:
        self._drain_notifications()
        while self._waiting and (self._is_over or self._waiting[0][0] <= self._order.done):
            _, frame = self._waiting.popleft()
            self.waiting_bytes -= len(frame)
            self._write(frame)
        if not self._waiting:
            asyncio.get_running_loop().remove_reader(self._order.changed)
