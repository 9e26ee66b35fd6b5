"""Keeps the home shim's messages from overtaking earlier cache invalidations.

Invalidations travel from the file server to the proxy, while pipe data and signals travel between the shims. Before it
sends, the home shim checks whether an invalidation may be outstanding. That costs one system call, and usually none is.
Otherwise it asks the file server for a flush: the server sends all invalidations followed by an echo request, and the
shim's message waits for the echo.

On a standing connection, the shim can also have the server look for the changes that inotify does not report.
"""

import mmap
import os
import select
import struct
from typing import Final

from migrated.linux.limits.shortage import is_shortage
from migrated.linux.syscalls import copy_descriptor
from migrated.mfs.protocol.extensions import Extension
from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_wire import REPLY_HEADER_BYTES, notification, request
from migrated.mfs.protocol.input_doubts import PendingInput
from migrated.mfs.protocol.sequence import Counts, Order

_NUMBER: Final = struct.Struct("=Q")
_WATCH_FD, _IS_UNSETTLED, _IS_RESTING, _IS_READING, _IS_IDLE = range(5)


def stale_pages(node_id: int) -> bytes:
    """Build a STALE_PAGES message."""
    return notification(Extension.STALE_PAGES, _NUMBER.pack(node_id))


def forget_wanted(node_id: int) -> bytes:
    """Build a FORGET_WANTED message."""
    return notification(Extension.FORGET_WANTED, _NUMBER.pack(node_id))


def number_in(message: bytes | memoryview) -> int:
    """The node id in one of those two messages, in an INVAL_ENTRY or in the reply to a LOOKUP; or an ECHO's number."""
    return int.from_bytes(message[REPLY_HEADER_BYTES:][: _NUMBER.size], "little")


def echo_of(message: bytes) -> bytes:
    """Build the proxy's response to an ECHO message."""
    return request(Opcode.NOTIFY_REPLY, number_in(message), 0)


class InvalidationOrder(Order):
    """Counts the flushes that the home shim has requested, and those that are complete.

    The shim creates this object, forks the file server and sets `server_pid`.
    """

    ends_with_link = True

    def __init__(self) -> None:
        super().__init__()
        self.server_pid = 0
        self.asked = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        """An eventfd that is readable when the shim has requested a flush."""
        self.input = PendingInput()
        """The other way round: it keeps file replies from overtaking the input of jobs."""
        self.for_server = {self.asked, self.tell, self.input.unread.fileno()}
        """The descriptors that the server needs."""
        self._shared = memoryview(mmap.mmap(-1, mmap.PAGESIZE)).cast("i")
        self._shared[_WATCH_FD] = self._watch_fd = -1
        self._checks, self._announcements = Counts(), Counts()
        self._poller = select.poll()
        self._has_invalidations = False
        self._last_echo = 0

    def poll(self) -> None:
        """In the shim: request a flush if an invalidation may be outstanding.

        Events pass from the inotify queue to the server, so the two are checked in that order.
        """
        is_unknown = False
        if self._watch_fd < 0 <= self._shared[_WATCH_FD]:
            try:
                self._watch_fd = copy_descriptor(self.server_pid, self._shared[_WATCH_FD])
                self._poller.register(self._watch_fd, select.POLLIN)
            except OSError as error:
                is_unknown = is_shortage(error)  # otherwise the server has exited, and the guest will follow
        if is_unknown or (self._watch_fd >= 0 and (self._poller.poll(0) or self._shared[_IS_UNSETTLED])):
            self.begins(1)
            os.eventfd_write(self.asked, 1)

    def announce(self) -> None:
        """In the shim: the next message may tell a job of a store to a mapping. Request a flush if that matters."""
        if self._shared[_IS_READING] and self.asked >= 0:
            self._announcements.begins(1)
            self.begins(1)
            os.eventfd_write(self.asked, 1)

    def check_everything(self) -> None:
        """In the shim: request a flush after which the host sees all that has happened at home. Never blocks.

        The server must be a standing one. It compares what inotify does not cover with the file system.
        """
        self._shared[_IS_RESTING] = self._shared[_IS_IDLE] = False
        self._checks.begins(1)
        self.begins(1)
        os.eventfd_write(self.asked, 1)

    def rest(self) -> None:
        """In the shim: no job is left on the host, so a standing server may save its work until `check_everything`."""
        self._shared[_IS_RESTING] = True

    def is_resting(self) -> bool:
        """Whether `rest` has been called since the last `check_everything`."""
        return bool(self._shared[_IS_RESTING])

    def idle(self) -> None:
        """In the shim: no job has been there for a while, so a standing server is to close its files."""
        if not self._shared[_IS_IDLE]:
            self._shared[_IS_IDLE] = True
            os.eventfd_write(self.asked, 1)

    def is_idle(self) -> bool:
        """Whether `idle` has been called since the last `check_everything`."""
        return bool(self._shared[_IS_IDLE])

    def close(self) -> None:
        """In the shim: close the descriptors. Idempotent."""
        for fd in {self.asked, self.changed, self._watch_fd} - {-1}:
            os.close(fd)
        self.input.unread.close()
        self.asked = self.changed = self._watch_fd = self._shared[_WATCH_FD] = -1

    def watches(self, fd: int) -> None:
        """Publish the descriptor of the server's events. This and the following methods run in the server."""
        self._shared[_WATCH_FD] = fd

    def set_reading(self, *, is_reading: bool) -> None:
        """Publish whether the host has a data file open, so that `announce` must request a flush."""
        self._shared[_IS_READING] = is_reading

    def takes_events(self) -> None:
        """Mark invalidations as outstanding. Call this before reading inotify events."""
        self._shared[_IS_UNSETTLED] = True

    def has_taken(self, *, is_news: bool) -> None:
        """Call this after reading inotify events. `is_news` says whether they caused an invalidation."""
        self._has_invalidations |= is_news
        self._shared[_IS_UNSETTLED] = self._has_invalidations or self.done < self._last_echo

    def question(self) -> int:
        """The number of the latest flush request. Read the inotify events after this call and before `answer`."""
        os.eventfd_read(self.asked)
        return self.begun

    def takes_check(self) -> bool:
        """Whether `check_everything` has been called since the last call of this method. Call it after `question`."""
        return _takes(self._checks)

    def takes_announcement(self) -> bool:
        """Like `takes_check`, for `announce`."""
        return _takes(self._announcements)

    def answer(self, question: int) -> bytes:
        """The ECHO to send after the invalidations. Empty if there are none, which completes the flush at once."""
        if not self._shared[_IS_UNSETTLED]:
            self.is_done(question)
            return b""
        if question == self._last_echo:
            return b""  # already handled, before the shim's wake-up arrived
        self._has_invalidations, self._last_echo = False, question
        return notification(Extension.ECHO, _NUMBER.pack(question))

    def echoed(self, question: int) -> None:
        """Complete a flush whose echo has returned from the proxy."""
        self.is_done(question)
        self.has_taken(is_news=False)


def _takes(requests: Counts) -> bool:
    asked = requests.begun
    is_new = asked != requests.done
    requests.is_done(asked)
    return is_new
