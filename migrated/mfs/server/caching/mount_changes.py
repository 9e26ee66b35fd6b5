"""Tells a file server of mounts and unmounts, which inotify does not report.

The working directory must be /proc/self/fd.
"""

import os
import select

from migrated.linux.procfs import open_own_mountinfo, parse_mounts


class MountChanges:
    """`fd` is readable while the descriptor `inotify` is, or a change has not been taken.  Raises OSError."""

    def __init__(self, inotify: int) -> None:
        self._mountinfo = open_own_mountinfo("..")
        self._events = select.epoll()
        self._events.register(self._mountinfo, select.EPOLLIN | select.EPOLLET)  # it is always readable
        self._events.register(inotify, select.EPOLLIN)
        self.fd, self._change = self._events.fileno(), (self._mountinfo.fileno(), select.EPOLLIN)
        self._lines: set[bytes] = set()
        self.take()

    def take(self) -> set[bytes]:
        """The last component of each mount point that has changed since the last call."""
        if self._change not in self._events.poll(0, 2):
            return set()
        self._mountinfo.seek(0)
        before, self._lines = self._lines, set(self._mountinfo.read().split(b"\n"))
        return {os.fsencode(os.path.basename(one.point)) for one in parse_mounts(b"\n".join(before ^ self._lines))}

    def close(self) -> None:
        """Close the descriptors."""
        self._events.close()
        self._mountinfo.close()
