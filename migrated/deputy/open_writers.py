"""Finds the open file descriptions through which a job writes, so that a move can pass them on.

The kernel tells watchers that a file is complete (IN_CLOSE_WRITE) at the last close of each description that can write
to it.  So a move must neither close such a description nor make another.  It goes from the process to its file server,
from there to the next one, and to the returning process.
"""

import contextlib
import errno
import os
import stat
from collections import defaultdict
from collections.abc import Iterable
from typing import Final, NamedTuple

from migrated.core.deleted_suffix import DELETED
from migrated.core.file_locks import FLOCK, POSIX
from migrated.linux.cached_stat import stat_cached
from migrated.linux.procfs import fdinfo_lines, fields_of
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.fdinfo import descriptor_locks
from migrated.probe.paths import read_path
from migrated.ptrace.fd_state import is_same_open_file

_AS_OPENED: Final = os.O_ACCMODE | os.O_SYNC


class Writer(NamedTuple):
    """One description, which the process `pid` has at `fd`.  `locks`: the kinds of lock that go with it."""

    pid: int
    fd: int
    key: tuple[int, int]
    path: str
    flags: int
    mount_id: int
    locks: frozenset[str]

    @property
    def has_record_lock(self) -> bool:
        """In a file server, such a description exists only for its lock."""
        return bool(self.locks - {FLOCK})

    def is_at(self, link: str) -> bool:
        """Whether a body has it under this link in /proc.  A host has another name for a file of O_TMPFILE."""
        is_nameless = link.endswith(DELETED) and self.path.endswith(DELETED)
        return link == self.path or (is_nameless and os.path.dirname(link) == os.path.dirname(self.path))

    def copy(self) -> int:
        """A descriptor of this process for it.  Raises OSError if it has been closed."""
        status = stat_cached(f"/proc/self/fd/{(fd := copy_descriptor(self.pid, self.fd))}")
        if (status.st_dev, status.st_ino) != self.key:
            os.close(fd)
            raise OSError(errno.EBADF, "another file has its number now")
        return fd


class OpenWriters:
    """Those of the processes `pids`, as they are now."""

    def __init__(self, pids: Iterable[int]) -> None:
        self._by_inode: dict[int, list[Writer]] = defaultdict(list)
        for pid in pids:
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has ended
                for fd in map(int, os.listdir(f"/proc/{pid}/fd")):
                    with contextlib.suppress(OSError):  # closed just now
                        self._add(pid, fd)

    def of(self, inode: int, flags: int) -> list[Writer]:
        """The descriptions with this inode number that were opened as with these open(2) flags."""
        return [one for one in self._by_inode.get(inode, ()) if not (one.flags ^ flags) & _AS_OPENED]

    def all(self) -> list[Writer]:
        """One entry for each description."""
        return [one for alike in self._by_inode.values() for one in alike]

    def _add(self, pid: int, fd: int) -> None:
        link = f"/proc/{pid}/fd/{fd}"
        if not os.lstat(link).st_mode & stat.S_IWUSR or not stat.S_ISREG((status := stat_cached(link)).st_mode):
            return
        alike = self._by_inode[status.st_ino]
        if not any(is_same_open_file((one.pid, one.fd), (pid, fd)) for one in alike):
            fields = fields_of(fdinfo_lines(pid, fd))
            locks = frozenset(lock.kind for lock in descriptor_locks(pid, fd)) - {POSIX}
            flags, mount_id = int(fields["flags"], 8), int(fields["mnt_id"])
            alike.append(Writer(pid, fd, (status.st_dev, status.st_ino), read_path(link), flags, mount_id, locks))
