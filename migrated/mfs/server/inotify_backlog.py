"""The inotify objects that a family has left at home: they go on collecting what happens there.

So they have what no copy of them was told, which a file server takes for the next one (see `chronicle`).  And they are
the family's again when it is home in place: what it has heard away by then is thrown out of them.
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
"""Longer than it takes to come home in place."""

Event = tuple[int, int, int, bytes]
"""A number for what is watched, mask, cookie, name."""


class OldEvents:
    """Our copies of those of one family.  Nothing here blocks."""

    def __init__(self) -> None:
        self._noted_bytes: dict[int, int] = {}
        self._inodes: dict[tuple[int, int], int] = {}  # by descriptor and number of the watch
        self._looked_s = 0.0
        self.inodes: set[int] = set()
        """The numbers of those that are watched."""

    @classmethod
    def take(cls, family: Iterable[int], *, is_news: bool = True) -> OldEvents:
        """Those of these processes.  Raises OSError when one goes meanwhile.

        Not `is_news`: nobody knows how much of what is in them was heard, and none of it is to be told.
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
        """Take all out of them; by inode number."""
        for fd in self._noted_bytes:
            for number, mask, cookie, name in fs_syscalls.waiting_inotify_events(fd):
                yield self._inodes.get((fd, number), 0), mask, cookie, name

    def note(self) -> None:
        """Remember how much is in them now."""
        self._noted_bytes = {fd: fs_syscalls.waiting_bytes(fd) for fd in self._noted_bytes}

    def drop_noted(self, kept_bytes: int = 0) -> None:
        """Throw that away, but for the events that its last `kept_bytes` belong to."""
        for fd, noted_bytes in self._noted_bytes.items():
            if (size := min(noted_bytes, fs_syscalls.waiting_bytes(fd)) - kept_bytes) > 0:
                try:
                    self._noted_bytes[fd] -= len(os.read(fd, size))
                except OSError as error:
                    if error.errno not in (errno.EINVAL, errno.EAGAIN):  # less than an event, or none any more
                        raise

    def look(self, now_s: float, *, is_served: bool) -> None:
        """Throw away what was there KEPT_S ago already, unless the family `is_served` by a file server, which knows
        better.
        """
        if is_served:
            self._noted_bytes = dict.fromkeys(self._noted_bytes, 0)
        elif now_s - self._looked_s >= KEPT_S:
            self._looked_s = now_s
            self.drop_noted()
            self.note()

    def close(self) -> None:
        """Let go of them."""
        for fd in self._noted_bytes:
            os.close(fd)
        self._noted_bytes.clear()
