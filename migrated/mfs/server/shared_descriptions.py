"""Open files that a guest has in common with others at home, and that cannot simply be opened again by their paths.

A *log* is one that all write to by one offset, as the jobs of `make -j > log` do.  The guest's kernel has an offset of
its own, at which it would overwrite the others.  So a write that goes on where the guest's last one ended is made
through the common open file.  FUSE does not tell write(2) from pwrite(2): that is done only while the common offset is
at the end of the file.

A *nameless* one, in which GNU parallel or `make -O` collect what a job prints, must not travel as a copy.  The guest
finds it by what /proc calls it: "NAME (deleted)".  Nor must a *tmpfile*, made by O_TMPFILE, even if nobody else has it:
a copy could not be given a name.  For other deleted files see migrated.resources.files.deleted.
"""

from __future__ import annotations

import contextlib
import fcntl
import itertools
import mmap
import os
from collections.abc import Iterator
from typing import Final

from migrated.core.deleted_suffix import DELETED
from migrated.linux.syscalls import copy_descriptor, open_same

FILES_MAX: Final = 4096
_NO_LOG: Final = -1
_USABLE: Final = 0o600
_MODE: Final = os.O_ACCMODE | os.O_APPEND


def owner_may_use(status: os.stat_result) -> bool:
    """Whether the owner of this file could open it again, for reading and writing."""
    return status.st_mode & _USABLE == _USABLE


def is_tmpfile(link: str) -> bool:
    """Whether this file in /proc was made by O_TMPFILE, and its owner could open it where it was.  Raises OSError."""
    (directory, name), status = os.path.split(os.readlink(link)), os.stat(link)
    return name == f"#{status.st_ino}{DELETED}" and owner_may_use(status) and os.path.isdir(directory)


def has_lost_name(link: str) -> bool:
    """Whether the name of this file in /proc has been deleted; it may have others.  Raises OSError."""
    path = os.readlink(link)
    return not os.stat(link).st_nlink or (path.endswith(DELETED) and not os.path.lexists(path))


def open_in_mount_of(directory: str, link: str, flags: int) -> int:
    """Open this file in /proc, which need not have a name, as one of the mount that we have `directory` in.

    Takes root's rights.  Raises OSError, also where files have no handles.
    """
    with contextlib.ExitStack() as held:
        mount = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        held.callback(os.close, mount)
        file = os.open(link, os.O_PATH | os.O_CLOEXEC)
        held.callback(os.close, file)
        return open_same(mount, file, flags | os.O_CLOEXEC)


class CommonFile:
    """One of them; `fd`: ours for it, O_PATH unless it may be a log; `key`: device and inode.  May raise OSError."""

    def __init__(self, fd: int, cell: memoryview) -> None:
        status = os.stat(fd)
        self.fd = fd
        self.key = status.st_dev, status.st_ino
        self.is_tmpfile = is_tmpfile(f"/proc/self/fd/{fd}")
        self.is_made_again = False
        """For a file server: whether the guest's kernel knows that it is a tmpfile."""
        self._directory, self._name = os.path.split(os.readlink(f"/proc/self/fd/{fd}"))
        self._cell = cell

    @property
    def next_offset(self) -> int | None:
        """Where the guest's kernel takes its next write to be; None when it is no log."""
        return None if self._cell[0] == _NO_LOG else self._cell[0]

    @next_offset.setter
    def next_offset(self, offset: int | None) -> None:
        self._cell[0] = _NO_LOG if offset is None else offset

    def is_log_with(self, flags: int) -> bool:
        """Whether it is a log, and open as these flags of open(2) say."""
        return self.next_offset is not None and not (flags ^ fcntl.fcntl(self.fd, fcntl.F_GETFL)) & _MODE

    def is_at_end(self) -> bool:
        """Whether the common offset is."""
        size = os.stat(self.fd).st_size  # first: others write meanwhile
        return os.lseek(self.fd, 0, os.SEEK_CUR) >= size

    def enter_view(self) -> None:
        """In a file server that has its own mounts and is still root: nothing is linked from one mount to another."""
        if self.is_tmpfile and self.next_offset is None:  # a log needs the common open file itself
            with contextlib.suppress(OSError):  # then the guest is told so when it tries
                ours = open_in_mount_of(self._directory, str(self.fd), os.O_PATH)
                os.close(self.fd)
                self.fd = ours

    def is_called(self, name: bytes) -> bool:
        """In a file server: whether /proc calls it so.  A tmpfile keeps that name, whatever others it gets."""
        return os.fsdecode(name) == (self._name if self.is_tmpfile else os.path.basename(os.readlink(str(self.fd))))

    def is_nameless(self) -> bool:
        """Whether the name by which it was opened has been deleted by now, or it was opened without one."""
        return self.is_tmpfile or has_lost_name(f"/proc/self/fd/{self.fd}")


class CommonFiles:
    """Those of one family, in memory that the home shim, which makes this, shares with its file servers."""

    def __init__(self) -> None:
        cells = memoryview(mmap.mmap(-1, 2 * 8 * FILES_MAX)).cast("q")
        self._fds, self._offsets = cells[:FILES_MAX], cells[FILES_MAX:]  # the shim's descriptors; 0 for none
        self._shim_pid = os.getpid()
        self._files: list[CommonFile] = []

    def __iter__(self) -> Iterator[CommonFile]:
        return iter(self._files)

    def add(self, fd: int) -> CommonFile:
        """In the shim: one more, of at most FILES_MAX.  Owns `fd`.  Raises OSError."""
        index = len(self._files)
        self._fds[index], self._offsets[index] = fd, _NO_LOG
        self._files.append(CommonFile(fd, self._offsets[index:]))
        return self._files[index]

    def close(self) -> None:
        """In the shim: there are none any more.  Idempotent."""
        self._close_all_but(0)

    def _close_all_but(self, first: int) -> None:
        while len(self._files) > first:
            os.close(self._files.pop().fd)
            self._fds[len(self._files)] = 0

    def for_server(self) -> list[CommonFile]:
        """In a file server that is still root: all, with descriptors of its own.  Raises OSError."""
        used = enumerate(itertools.takewhile(bool, self._fds))
        return [CommonFile(copy_descriptor(self._shim_pid, fd), self._offsets[index:]) for index, fd in used]
