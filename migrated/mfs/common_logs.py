"""Files that a guest and others at home write to by one offset, as all jobs of `make -j > log` do.

The guest's kernel has an offset of its own, at which it would overwrite what the others have written.  So a write that
goes on where the guest's last one ended is made through the open file that they all share.  FUSE does not tell
write(2) from pwrite(2): that is done only while the common offset is at the end of the file, as in a log.
"""

from __future__ import annotations

import mmap
import os
from collections.abc import Iterator
from typing import Final

from migrated.jail.kernel import copy_descriptor

NOWHERE: Final = -1
_LOGS_MAX: Final = 256


class CommonLog:
    """One of them; `fd` is a descriptor of ours for the common open file, `key` its device and inode number."""

    def __init__(self, fd: int, cell: memoryview) -> None:
        status = os.stat(fd)
        self.fd = fd
        self.key = status.st_dev, status.st_ino
        self._cell = cell

    @property
    def next_offset(self) -> int:
        """Where the guest's kernel takes its next write to be; NOWHERE when it is not to be treated as a log."""
        return self._cell[0]

    @next_offset.setter
    def next_offset(self, offset: int) -> None:
        self._cell[0] = offset

    def goes_on_at(self, offset: int) -> bool:
        """Whether a write at this offset of the guest's belongs at the common one.  Raises OSError."""
        return offset == self.next_offset and _is_at_end(self.fd)


class CommonLogs:
    """Those of one family, in memory that the home shim, which makes this, shares with its file servers."""

    def __init__(self) -> None:
        cells = memoryview(mmap.mmap(-1, 2 * 8 * _LOGS_MAX)).cast("q")
        self._fds, self._offsets = cells[:_LOGS_MAX], cells[_LOGS_MAX:]  # the shim's descriptors; 0 for none
        self._shim_pid = os.getpid()
        self._logs: list[CommonLog] = []

    def __iter__(self) -> Iterator[CommonLog]:
        return iter(self._logs)

    def add(self, fd: int) -> None:
        """In the shim: one more, if it is a log.  Owns `fd`.  Raises OSError."""
        index = len(self._logs)
        if index == _LOGS_MAX or not _is_at_end(fd):
            os.close(fd)
            return
        self._fds[index], self._offsets[index] = fd, NOWHERE
        self._logs.append(CommonLog(fd, self._offsets[index:]))

    def close(self) -> None:
        """In the shim: there are none any more.  Idempotent."""
        while self._logs:
            os.close(self._logs.pop().fd)
            self._fds[len(self._logs)] = 0

    def for_server(self) -> list[CommonLog]:
        """In a file server that is still root: all, with descriptors of its own.  Raises OSError."""
        used = [(index, fd) for index, fd in enumerate(self._fds) if fd]
        return [CommonLog(copy_descriptor(self._shim_pid, fd), self._offsets[index:]) for index, fd in used]


def writes_by_offset(flags: int) -> bool:
    """Whether a file is open as the shell's `>` opens it."""
    return flags & (os.O_ACCMODE | os.O_APPEND | os.O_DIRECT) == os.O_WRONLY


def _is_at_end(fd: int) -> bool:
    size = os.stat(fd).st_size  # first: others write meanwhile
    return os.lseek(fd, 0, os.SEEK_CUR) >= size
