"""The inotify instances that a migrated process tree left at home, where they keep collecting events.

They hold the events that no body has received, which a file server passes to the next body (see inotify_log). After a
restore in place the tree reads them again, so events that it received while away are discarded from them.
"""

from __future__ import annotations

import errno
import mmap
import os
from collections.abc import Container, Iterable, Iterator

from migrated.linux import fs_syscalls
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.inotify_marks import inotify_descriptors, read_marks, watched_kinds
from migrated.ptrace.fd_state import is_same_open_file

InotifyEvent = tuple[int, int, int, bytes]
"""An event: the id of the watched file, mask, cookie and name."""
REPLAYED = 0x3CE
"""The kinds of event that a host can replay: from IN_MODIFY to IN_DELETE, without those of opening and reading."""
_NEEDS_RECALL, _HAS_LOST, _HAS_ONLY_COPY, _IS_STOPPED = range(4)


class ReplayState:
    """How complete one session's replay is. It is in memory that the home shim shares with the file server it forks."""

    def __init__(self) -> None:
        self._flags = memoryview(mmap.mmap(-1, mmap.PAGESIZE)).cast("?")

    @property
    def needs_recall(self) -> bool:
        """Whether something has happened that the replay cannot report."""
        return bool(self._flags[_NEEDS_RECALL])

    @property
    def has_lost(self) -> bool:
        """Whether the deputies' queues no longer have such an event either."""
        return bool(self._flags[_HAS_LOST])

    @property
    def is_left_to_home(self) -> bool:
        """Whether the process is to read all further events from the deputies' queues."""
        return self.needs_recall and not self.has_lost

    @property
    def has_only_copy(self) -> bool:
        """Whether events that were taken from the deputies' queues may still be unread on the host."""
        return bool(self._flags[_HAS_ONLY_COPY])

    @has_only_copy.setter
    def has_only_copy(self, value: bool) -> None:
        self._flags[_HAS_ONLY_COPY] = value

    @property
    def is_stopped(self) -> bool:
        """Set by the home shim while the body leaves: the server must not touch the deputies' queues any more."""
        return bool(self._flags[_IS_STOPPED])

    @is_stopped.setter
    def is_stopped(self, value: bool) -> None:
        self._flags[_IS_STOPPED] = value

    def recall(self) -> None:
        """Ask for a recall, after which the process reads the event itself."""
        self._flags[_NEEDS_RECALL] = True

    def lose(self) -> None:
        """Ask for a recall, after which the process gets an overflow event."""
        self._flags[_HAS_LOST] = self._flags[_NEEDS_RECALL] = True


class InotifyBacklog:
    """Duplicates of the inotify descriptors of one process tree. Never blocks."""

    def __init__(self) -> None:
        self._noted_bytes: dict[int, int] = {}
        self._unconfirmed_bytes: dict[int, int] = {}
        self._inodes: dict[tuple[int, int], int] = {}  # by inotify descriptor and watch descriptor
        self.inodes: set[int] = set()
        """The inode numbers of the watched files."""
        self.ended: set[int] = set()
        """Those whose watch the host's kernel has ended, and has reported that itself."""
        self.kinds = 0
        """The union of the watches' masks."""
        self.state = ReplayState()

    @property
    def descriptors(self) -> list[int]:
        """The duplicates, one for each instance. The caller must not close them."""
        return list(self._noted_bytes)

    @classmethod
    def take(cls, pids: Iterable[int], *, is_news: bool = True, skipped: Container[int] = ()) -> InotifyBacklog:
        """Duplicate the inotify descriptors of these processes. Raises OSError if one exits meanwhile.

        Pass `is_news=False` if it is unknown which queued events were already delivered. None are then replayed.
        """
        taken, us = cls(), os.getpid()
        for pid in pids:
            for number in (one for one in inotify_descriptors(pid) if one not in skipped):
                if not any(is_same_open_file((us, fd), (pid, number)) for fd in taken._noted_bytes):
                    taken._noted_bytes[fd := copy_descriptor(pid, number)] = 0
                    taken._inodes |= {(fd, mark.number): mark.inode for mark in read_marks(pid, number) if is_news}
                    taken.kinds |= watched_kinds(pid, number)
        taken.inodes = set(taken._inodes.values())
        return taken

    def events(self) -> Iterator[InotifyEvent]:
        """Drain the queues. Each event names its file by inode number."""
        for fd in filter(fs_syscalls.waiting_bytes, self._noted_bytes):
            self.state.has_only_copy = True  # first, since the shim sets `is_stopped` and then reads this
            if self.state.is_stopped:
                return
            for number, mask, cookie, name in fs_syscalls.waiting_inotify_events(fd):
                if not mask & REPLAYED:
                    self.state.lose()
                yield self._inodes.get((fd, number), 0), mask, cookie, name

    def note(self) -> None:
        """Record the current length of each queue for `drop_noted`."""
        for fd, noted_bytes in self._noted_bytes.items():
            self._noted_bytes[fd] = fs_syscalls.waiting_bytes(fd)
            self._unconfirmed_bytes[fd] = self._noted_bytes[fd] - noted_bytes

    def take_back_note(self) -> None:
        """Keep the events that the last `note` has added.  Does nothing after `drop_noted`."""
        while self._unconfirmed_bytes:
            fd, size_bytes = self._unconfirmed_bytes.popitem()
            self._noted_bytes[fd] -= size_bytes

    def drop_noted(self, kept_bytes: int = 0, replayed: Container[int] | None = None) -> None:
        """Discard the events that were queued at the last `note`, except any within the last `kept_bytes` of those.

        `replayed`: the inode numbers whose events the host has had. Discarding any other event is recorded as a loss.
        """
        self._unconfirmed_bytes.clear()
        for fd, noted_bytes in self._noted_bytes.items():
            if (size := min(noted_bytes, fs_syscalls.waiting_bytes(fd)) - kept_bytes) > 0:
                try:
                    data = os.read(fd, size)
                except OSError as error:
                    if error.errno not in (errno.EINVAL, errno.EAGAIN):  # less than an event, or none any more
                        raise
                    continue
                self._noted_bytes[fd] -= len(data)
                for number, mask, _, _ in fs_syscalls.inotify_events_in(data) if replayed is not None else ():
                    inode = self._inodes.get((fd, number), 0)
                    if inode not in self.ended and not (mask & REPLAYED and inode in (replayed or ())):
                        self.state.lose()

    def forget_notes(self) -> None:
        """In the shim: discard nothing later, since the tree's file server discards exactly the delivered events."""
        self._noted_bytes = dict.fromkeys(self._noted_bytes, 0)

    def close(self) -> None:
        """Close the descriptors."""
        for fd in self._noted_bytes:
            os.close(fd)
        self._noted_bytes.clear()
