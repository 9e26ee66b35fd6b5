"""Keeps a job from using a cached name whose invalidation has reached the host, but not yet its kernel.

The kernel expires a name only under the lock of its directory. A job that makes a lock file there holds that lock until
it has its reply, so the reply cannot wait for the invalidation. But every path walk first checks the permissions of the
directory. So the proxy invalidates the directory's attributes, which takes no lock, and holds the GETATTR for them
until the name has expired.

A call that changes the directory checks the permissions once more, under the lock. Such a GETATTR must pass.
"""

import contextlib
import os
from collections.abc import Callable
from typing import Final

from migrated.core.syscall_table import numbers_of
from migrated.mfs.client.blocking_notifications import BlockingNotifier
from migrated.mfs.protocol.fuse_wire import invalidate_attributes
from migrated.probe.status import read_syscall

_WITHOUT_LOCK: Final = frozenset(
    numbers_of(
        "stat fstat lstat access execve chdir readlink newfstatat readlinkat faccessat execveat statx faccessat2"
    )
)
"""The calls that only walk a path."""


class ExpiringNames:
    """The directories in which `notifier` has yet to expire a name."""

    def __init__(self, fuse_fd: int, notifier: BlockingNotifier) -> None:
        self._fuse_fd, self._notifier = fuse_fd, notifier
        self._last: dict[int, int] = {}
        """By directory: the number of its last invalidation among the notifier's messages."""

    def add(self, directory: int) -> None:
        """The notifier has just been told to expire a name in this directory."""
        self._last[directory] = self._notifier.told
        self.distrust(directory)

    def __contains__(self, directory: int) -> bool:
        if self._last and not self._notifier.is_busy:
            self._last.clear()
        return self._last.get(directory, 0) > self._notifier.written

    def distrust(self, directory: int) -> None:
        """Make the kernel drop the directory's attributes, and ignore those in a reply that it is waiting for."""
        with contextlib.suppress(OSError):  # the kernel has forgotten the inode
            os.write(self._fuse_fd, invalidate_attributes(directory))

    def may_be_in_the_way(self, find_thread: Callable[[], int | None]) -> bool:
        """Whether the notifier waits for a lock that a thread with a held request may have."""
        if not self._notifier.is_blocked():
            return False
        if (tid := find_thread()) is None:
            return True
        try:
            call = read_syscall(tid)
        except OSError:  # it has been killed
            return True
        if (flags := call.open_flags) is not None:  # an open locks the directory only to create a file
            return bool(flags & os.O_CREAT)
        return not call.is_running and call.number not in _WITHOUT_LOCK
