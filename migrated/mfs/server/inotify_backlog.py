"""The inotify instances that a migrated process tree left at home, where they keep collecting events.

They hold the events that no body has received, which a file server passes to the next body (see inotify_log). After a
restore in place the tree reads them again, so events that it received while away are discarded from them.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Iterable, Iterator

from migrated.linux import fs_syscalls
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.inotify_marks import inotify_descriptors, read_marks
from migrated.ptrace.fd_state import is_same_open_file

KEPT_S = 5.0
"""How long events are kept: longer than a restore in place takes."""

Event = tuple[int, int, int, bytes]
"""An event: the id of the watched file, mask, cookie and name."""


class InotifyBacklog:
    """Duplicates of the inotify descriptors of one process tree. Never blocks."""

    def __init__(self) -> None:
        self._noted_bytes: dict[int, int] = {}
        self._inodes: dict[tuple[int, int], int] = {}  # by inotify descriptor and watch descriptor
        self._looked_s = 0.0
        self.inodes: set[int] = set()
        """The inode numbers of the watched files."""

    @classmethod
    def take(cls, family: Iterable[int], *, is_news: bool = True) -> InotifyBacklog:
        """Duplicate the inotify descriptors of these processes. Raises OSError if one exits meanwhile.

        Pass `is_news=False` if it is unknown which queued events were already delivered. None are then replayed.
        """
        taken, us = cls(), os.getpid()
        for pid in family:
            for number in inotify_descriptors(pid):
                if not any(is_same_open_file((us, fd), (pid, number)) for fd in taken._noted_bytes):
                    taken._noted_bytes[fd := copy_descriptor(pid, number)] = 0
                    taken._inodes |= {(fd, mark.number): mark.inode for mark in read_marks(pid, number) if is_news}
        taken.inodes = set(taken._inodes.values())
        return taken

    def events(self) -> Iterator[Event]:
        """Drain the queues. Each event names its file by inode number."""
        for fd in self._noted_bytes:
            for number, mask, cookie, name in fs_syscalls.waiting_inotify_events(fd):
                yield self._inodes.get((fd, number), 0), mask, cookie, name

    def note(self) -> None:
        """Record the current length of each queue for `drop_noted`."""
        self._noted_bytes = {fd: fs_syscalls.waiting_bytes(fd) for fd in self._noted_bytes}

    def drop_noted(self, kept_bytes: int = 0) -> None:
        """Discard the events that were queued at the last `note`, except any within the last `kept_bytes` of those."""
        for fd, noted_bytes in self._noted_bytes.items():
            if (size := min(noted_bytes, fs_syscalls.waiting_bytes(fd)) - kept_bytes) > 0:
                try:
                    self._noted_bytes[fd] -= len(os.read(fd, size))
                except OSError as error:
                    if error.errno not in (errno.EINVAL, errno.EAGAIN):  # less than an event, or none any more
                        raise

    def look(self, now_s: float, *, is_served: bool) -> None:
        """Discard events older than KEPT_S. Call this periodically.

        With `is_served` nothing is discarded here, because the tree's file server discards exactly the delivered
        events.
        """
        if is_served:
            self._noted_bytes = dict.fromkeys(self._noted_bytes, 0)
        elif now_s - self._looked_s >= KEPT_S:
            self._looked_s = now_s
            self.drop_noted()
            self.note()

    def close(self) -> None:
        """Close the descriptors."""
        for fd in self._noted_bytes:
            os.close(fd)
        self._noted_bytes.clear()
