"""What home says to a guest must not overtake the news of what home has changed in files before that.

The news goes from the file server to the pump, pipes and signals from shim to shim.  So before the home shim says
something it looks whether there may be news that the guest's kernel has not had; that is one system call, and mostly
there is none.  Else it asks the file server, which sends all news and an echo behind it, and waits for that to return.
"""

from __future__ import annotations

import contextlib
import mmap
import os
import struct
from typing import Final

from migrated.linux.poll import readable
from migrated.linux.syscalls import copy_descriptor
from migrated.mfs.protocol.empty_xattrs import NO_LIST
from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_wire import REPLY_HEADER_BYTES, notification, request
from migrated.mfs.protocol.sequence import Order

ECHO: Final = NO_LIST << 4
"""Code of the message that the pump is to answer when its kernel has had all before it."""
_NUMBER: Final = struct.Struct("=Q")
_WATCH_FD, _IS_UNSETTLED = 0, 1


def echo_of(message: bytes) -> bytes:
    """The pump's answer."""
    return request(Opcode.NOTIFY_REPLY, int.from_bytes(message[REPLY_HEADER_BYTES:][: _NUMBER.size], "little"), 0)


class NewsOrder(Order):
    """Counts the home shim's questions.  The shim makes it, forks the file server, and sets `server_pid`.

    `believed_s`: how long the guest's kernel believes what it was told; nobody need wait longer for news.
    """

    def __init__(self, believed_s: float) -> None:
        super().__init__(patience_s=believed_s)
        self.server_pid = 0
        self.asked = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        """Readable when the file server is to `answer`."""
        self._facts = memoryview(mmap.mmap(-1, mmap.PAGESIZE)).cast("i")
        self._facts[_WATCH_FD] = self._watch_fd = -1
        self._has_news = False
        self._last_echo = 0

    def look(self) -> None:
        """In the shim: ask if need be.  Events are in the kernel's queue or in the server's hands, in this order."""
        if self._watch_fd < 0 <= self._facts[_WATCH_FD]:
            with contextlib.suppress(OSError):  # the server has ended, and the guest will
                self._watch_fd = copy_descriptor(self.server_pid, self._facts[_WATCH_FD])
        if self._watch_fd >= 0 and (readable([self._watch_fd], 0) or self._facts[_IS_UNSETTLED]):
            self.begins(1)
            os.eventfd_write(self.asked, 1)

    def close(self) -> None:
        """In the shim.  Idempotent."""
        for fd in {self.asked, self.changed, self._watch_fd} - {-1}:
            os.close(fd)
        self.asked = self.changed = self._watch_fd = self._facts[_WATCH_FD] = -1

    def watches(self, fd: int) -> None:
        """In the server, as all that follows: this is its inotify descriptor."""
        self._facts[_WATCH_FD] = fd

    def takes_events(self) -> None:
        """Before that is read."""
        self._facts[_IS_UNSETTLED] = True

    def has_taken(self, *, is_news: bool) -> None:
        """Afterwards."""
        self._has_news |= is_news
        self._facts[_IS_UNSETTLED] = self._has_news or self.done < self._last_echo

    def question(self) -> int:
        """The number of the last one; events are to be taken after this, and before its `answer`."""
        os.eventfd_read(self.asked)
        return self.begun

    def answer(self, question: int) -> bytes:
        """What is to be sent behind the news."""
        if not self._facts[_IS_UNSETTLED]:
            self.is_done(question)
            return b""
        if question == self._last_echo:
            return b""  # it was seen before the shim had woken us for it
        self._has_news, self._last_echo = False, question
        return notification(ECHO, _NUMBER.pack(question))

    def echoed(self, question: int) -> None:
        """The pump has answered."""
        self.is_done(question)
        self.has_taken(is_news=False)
