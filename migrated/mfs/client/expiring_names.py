"""Keeps a job from using a cached name whose invalidation has reached the host, but not yet its kernel.

The kernel expires a name only under the lock of its directory. A job that makes a lock file there holds that lock until
it has its reply, so the reply cannot wait for the invalidation. But every path walk first checks the permissions of the
directory. So the proxy invalidates the directory's attributes, which takes no lock, and holds the GETATTR for them
until the name has expired.

A call that changes the directory checks the permissions once more, under the lock. Such a GETATTR must pass.

The lookup that renews a cached name takes no lock. Its caller starts the name's new time-out when it runs again, and so
undoes an expiry that came meanwhile. That expiry is repeated at each GETATTR of the directory until then.
"""

import contextlib
import math
import os
from collections.abc import Callable
from typing import Final, NamedTuple

from migrated.core.syscall_table import numbers_of
from migrated.mfs.client.blocking_notifications import BlockingNotifier
from migrated.mfs.protocol.fuse_wire import invalidate_attributes, invalidate_name
from migrated.probe.status import read_syscall
from omprotocol.bounded_dict import BoundedDict

_WITHOUT_LOCK: Final = frozenset(
    numbers_of(
        "stat fstat lstat access execve chdir readlink newfstatat readlinkat faccessat execveat statx faccessat2"
    )
)
"""The calls that only walk a path."""
_LOOKUP_S: Final = 1.0
"""A lookup that began longer ago is taken to be complete."""
_WAKING_S: Final = 0.05
"""Short, since each path walk of another thread costs a round trip meanwhile."""
_KEPT_MAX: Final = 256


class _Doubt(NamedTuple):
    """`thread` may renew the expired `name`.  It has done so once it asks again, or is taken to have by `until_s`."""

    name: bytes
    thread: int
    until_s: float


class ExpiringNames:
    """The directories in which `notifier` has yet to expire a name."""

    def __init__(self, fuse_fd: int, notifier: BlockingNotifier) -> None:
        self._fuse_fd, self._notifier = fuse_fd, notifier
        self._last: dict[int, int] = {}
        """By directory: the number of its last invalidation among the notifier's messages."""
        self._looked_up: BoundedDict[tuple[int, bytes], tuple[int, float]] = BoundedDict(_KEPT_MAX)
        self._doubts: BoundedDict[int, list[_Doubt]] = BoundedDict(_KEPT_MAX)

    def note_lookup(self, directory: int, name: bytes, thread: int, now: float) -> None:
        """The kernel has sent a LOOKUP.  `now` is in monotonic seconds."""
        self._looked_up[directory, name] = thread, now

    def note_expiry(self, slot: tuple[int, bytes], now: float) -> None:
        """The notifier has just been told to expire this name, in a way that may be repeated."""
        thread, asked_s = self._looked_up.pop(slot, (0, -math.inf))
        if now - asked_s < _LOOKUP_S:
            doubt = _Doubt(slot[1], thread, now + _WAKING_S)
            self._doubts[slot[0]] = [*self._doubts.get(slot[0], ()), doubt][-_KEPT_MAX:]

    def repeat(self, directory: int, thread: int, now: float) -> None:
        """`thread` asks for the attributes of this node: expire again the names that a lookup may have renewed."""
        if doubts := self._doubts.pop(directory, None):
            for doubt in doubts:
                self._notifier.tell(memoryview(invalidate_name(directory, doubt.name)))
            self.add(directory)
            if left := [doubt for doubt in doubts if doubt.thread != thread and now < doubt.until_s]:
                self._doubts[directory] = left

    def add(self, directory: int) -> None:
        """The notifier has just been told to expire a name in this directory."""
        self._last[directory] = self._notifier.told
        self.distrust(directory)

    def __contains__(self, directory: int) -> bool:
        if self._last and not self._notifier.is_busy:
            self._last.clear()
        return self._last.get(directory, 0) > self._notifier.written

    def must_be_asked(self, directory: int) -> bool:
        """Whether the next path walk must send a GETATTR, so that no other reply may give the attributes."""
        return directory in self or directory in self._doubts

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
