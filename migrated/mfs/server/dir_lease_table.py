"""Home's side of rosters: which are out, and what must be said for them to stay true.

Each is watched by inotify from before its directory is read until it is withdrawn.  The kernel queues an event within
the call that causes it, so whoever looks at the events last, and sends what `take` gives first, never lets the guest
know of a change while a roster denies it.  `now`: monotonic seconds.
"""

from __future__ import annotations

import contextlib
import os
import select
from typing import Final, NamedTuple

from migrated.linux import fs_syscalls
from migrated.mfs.protocol.dir_leases import amendment, withdrawal
from migrated.mfs.protocol.inode import Node

ROSTERS_MAX: Final = 256
_OF_NAMES: Final = 0x20000184  # IN_MASK_ADD; IN_ATTRIB, IN_MOVED_TO, IN_CREATE
_OF_FILES: Final = _OF_NAMES | 0x242  # IN_MODIFY, IN_MOVED_FROM, IN_DELETE
_NOBODY: Final = 65534


def keeper_for_everybody(held_s: float) -> RosterKeeper | None:
    """One with an inotify instance of its own; None when there is none to be had.  The caller is root.

    That counts as nobody's: root may have 128, and there is a file server for each other node.
    """
    try:
        os.seteuid(_NOBODY)
        try:
            return RosterKeeper(fs_syscalls.inotify_init(os.O_NONBLOCK | os.O_CLOEXEC), held_s, owns_fd=True)
        finally:
            os.seteuid(0)
    except OSError:
        return None


class Given(NamedTuple):
    """A roster that is out.  `asked_for`: names on it for which the guest's end has no answer."""

    directory: int
    until_s: float
    asked_for: set[bytes]


class RosterKeeper:
    """For one connection.  `fd`: inotify; unless it is owned, its owner passes all events to `heard`.

    `held_s`: how long a roster is good for.
    """

    def __init__(self, fd: int, held_s: float, *, owns_fd: bool) -> None:
        self.fd = fd
        self.held_s = held_s
        self.owns_fd = owns_fd
        self.given: dict[int, Given] = {}
        """By the number of the watch, the oldest first."""
        self._news = bytearray()
        self._poller = select.poll()
        self._poller.register(fd, select.POLLIN)

    def close(self) -> None:
        """Give an owned descriptor back."""
        if self.owns_fd:
            os.close(self.fd)

    def begin(self, directory: Node, now: float, *, with_files: bool) -> Given:
        """Changes count from now on; an earlier roster of the directory ends.  Raises OSError."""
        number = fs_syscalls.inotify_add_watch(self.fd, str(directory.fd), _OF_FILES if with_files else _OF_NAMES)
        if (earlier := self.given.pop(number, None)) is not None:
            self._news += withdrawal(earlier.directory)
        if len(self.given) >= ROSTERS_MAX:
            self._withdraw(next(iter(self.given)))
        self.given[number] = given = Given(directory.id, now + self.held_s, set())
        return given

    def tell(self, message: bytes) -> None:
        """Have the roster sent that was begun last, before any event is heard."""
        self._news += message

    def has_events(self) -> bool:
        """Whether some wait to be heard."""
        return bool(self._poller.poll(0))

    def look(self) -> None:
        """Hear the events of an owned descriptor."""
        for event in fs_syscalls.inotify_events(self.fd):
            self.heard(*event)

    def heard(self, number: int, _mask: int, name: bytes) -> bool:
        """Take in an event; whether the guest's end must be told."""
        if number < 0:  # more has happened than the kernel could tell
            for one in list(self.given):
                self._withdraw(one)
            return True
        given = self.given.get(number)
        if given is None or name in given.asked_for:
            return False
        if name:
            given.asked_for.add(name)
            self._news += amendment(given.directory, name)
        else:  # of the directory itself: its rights may be others
            self._withdraw(number)
        return True

    def take(self, now: float) -> bytes:
        """The messages for the guest's end.  That counts the time from when a roster came, so its end is told, too."""
        while self.given and now >= self.given[oldest := next(iter(self.given))].until_s:
            self._withdraw(oldest)
        if not self._news:
            return b""
        news = bytes(self._news)
        self._news.clear()
        return news

    def _withdraw(self, number: int) -> None:
        self._news += withdrawal(self.given.pop(number).directory)
        if self.owns_fd:
            with contextlib.suppress(OSError):  # the directory is gone, and its watch with it
                fs_syscalls.inotify_rm_watch(self.fd, number)
