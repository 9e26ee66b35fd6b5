"""Keeps the guest shim's messages from overtaking file operations for which the body has not waited.

These are write-behind writes, and the RELEASE of a file's last close, which the kernel queues without waiting. Until
home has carried that out, the file stays locked and, if it was open for writing, cannot be executed.

Before it sends, the guest shim checks whether such a request may be outstanding. That costs one system call, and
usually none is. Otherwise it asks the proxy for a flush, which is complete when the proxy has read the kernel's queue
and home has carried out what was in it.
"""

import mmap
import os
import select
from collections import deque

from migrated.mfs.protocol.input_doubts import InputMarks
from migrated.mfs.protocol.sequence import Counts, Order
from migrated.mfs.protocol.sync_points import SyncPoints


class RequestOrder(Order):
    """Counts the flushes that the guest shim has requested, and those that are complete.

    The shim creates this object, and forks the proxy with the descriptors in `for_proxy`.
    """

    def __init__(self) -> None:
        super().__init__()
        self.writes = Counts()
        """Write-behind bytes."""
        self.releases = Counts()
        """The RELEASEs that home is to confirm."""
        self.asked = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        """An eventfd that is readable when the shim has requested a flush."""
        self.sync_points = SyncPoints()
        """The other way round: they keep file operations from overtaking the shim's messages."""
        self.input_marks = InputMarks()
        self._queue = select.epoll()  # unlike a copy of /dev/fuse, it does not keep the mount alive
        self._is_unsettled = memoryview(mmap.mmap(-1, mmap.PAGESIZE)).cast("?")
        self._flushes: deque[tuple[int, int, int]] = deque()
        """For each flush in progress: its number, and the writes and releases that precede it."""

    @property
    def for_proxy(self) -> set[int]:
        """The descriptors that the proxy needs."""
        marks = self.input_marks.proxys_end.fileno()
        return {self.tell, self.asked, self._queue.fileno(), marks, *self.sync_points.for_proxy}

    def poll(self) -> None:
        """In the shim: request a flush if a write or a RELEASE may be outstanding.

        Requests pass from the kernel's queue to the proxy, so the two are checked in that order.
        """
        if self._queue.poll(0, 1) or self._is_unsettled[0]:
            self.begins(1)
            os.eventfd_write(self.asked, 1)

    def watch(self, fuse_fd: int) -> None:
        """Let the shim see the queue of the mounted `fuse_fd`. This and the following methods run in the proxy."""
        self._queue.register(fuse_fd, select.EPOLLIN)

    def takes_requests(self) -> None:
        """Call this before reading requests, and `settle` afterwards."""
        self._is_unsettled[0] = True

    def question(self) -> int:
        """The number of the latest flush request. Read all queued requests after this call and before `has_taken`."""
        os.eventfd_read(self.asked)
        return self.begun

    def has_taken(self, question: int) -> None:
        """The requests that preceded flush number `question` have been read."""
        self._flushes.append((question, self.writes.begun, self.releases.begun))

    def settle(self) -> None:
        """Complete the flushes whose requests home has carried out."""
        complete = 0
        while self._flushes and self._flushes[0][1] <= self.writes.done and self._flushes[0][2] <= self.releases.done:
            complete = self._flushes.popleft()[0]
        self._is_unsettled[0] = self.writes.behind > 0 or self.releases.behind > 0
        if complete:
            self.is_done(complete)
