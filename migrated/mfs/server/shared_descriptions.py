"""Open file descriptions that a guest shares with processes at home, and that cannot simply be reopened by path.

A *log* is a file that several processes write through one offset, as in `make -j > log`. The host's kernel has its own
offset, at which the guest would overwrite the others. So a write that continues where the guest's last one ended goes
through the shared description. FUSE cannot tell that from a pwrite(2) at the same offset, which therefore causes a
recall (see resources/files/shared_offsets).

A *nameless* file, such as those in which GNU parallel and `make -O` collect output, must not be copied to the host. The
guest opens it by the name that /proc shows, "NAME (deleted)". A *tmpfile* (O_TMPFILE) is not copied even if it is not
shared, since a copy could not be linked. For other deleted files, see resources/files.
"""

import contextlib
import fcntl
import itertools
import mmap
import os
from collections.abc import Iterator
from typing import Final

from migrated.core.deleted_suffix import DELETED
from migrated.linux.cached_stat import mount_id_at
from migrated.linux.syscalls import copy_descriptor, open_same

FILES_MAX: Final = 4096
NO_LOG: Final = -1
_OTHER_USERS, _CONTESTED = 1, 2
_USABLE: Final = 0o600
_MODE: Final = os.O_ACCMODE | os.O_APPEND


def owner_may_use(status: os.stat_result) -> bool:
    """Whether the owner of this file could open it again, for reading and writing."""
    return status.st_mode & _USABLE == _USABLE


def is_tmpfile(link: str) -> bool:
    """Whether the /proc link leads to an O_TMPFILE file whose directory still exists. Raises OSError."""
    (directory, name), status = os.path.split(os.readlink(link)), os.stat(link)
    return name == f"#{status.st_ino}{DELETED}" and os.path.isdir(directory)


def has_lost_name(link: str) -> bool:
    """Whether the name behind this /proc link was deleted. The file may have other names. Raises OSError."""
    path = os.readlink(link)
    return not os.stat(link).st_nlink or (path.endswith(DELETED) and not os.path.lexists(path))


def open_in_mount_of(directory: str, link: str, flags: int) -> int:
    """Open the file behind a /proc link, even a deleted one, through the mount that contains `directory`.

    Requires root. Raises OSError, also if the file system does not support file handles.
    """
    with contextlib.ExitStack() as held:
        mount = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        held.callback(os.close, mount)
        file = os.open(link, os.O_PATH | os.O_CLOEXEC)
        held.callback(os.close, file)
        if mount_id_at(file) == mount_id_at(mount):
            return os.open(f"/proc/self/fd/{file}", flags | os.O_CLOEXEC)
        return open_same(mount, file, flags | os.O_CLOEXEC)


class SharedOffset:
    """An open file description `fd` that may be a log. `cell` begins with its `next_offset`, in shared memory."""

    def __init__(self, fd: int, cell: memoryview) -> None:
        self.fd = fd
        self._cell = cell
        self.is_contested = False
        """Whether other processes may use the offset while the guest runs."""

    @property
    def next_offset(self) -> int | None:
        """The offset at which the host's kernel will send the next sequential write; None if this is not a log."""
        return None if self._cell[0] == NO_LOG else self._cell[0]

    @next_offset.setter
    def next_offset(self, offset: int | None) -> None:
        self._cell[0] = NO_LOG if offset is None else offset

    def is_at_end(self) -> bool:
        """Whether the shared offset is at the end of the file."""
        size = os.stat(self.fd).st_size  # size first, since other processes may be writing
        return os.lseek(self.fd, 0, os.SEEK_CUR) >= size


class SharedDescription(SharedOffset):
    """One open file description that the guest shares with processes at home. The constructor can raise OSError.

    `fd` is this process's descriptor for it: O_PATH, unless the file may be a log, which several processes write
    through one offset. `key` is the file's device and inode.
    """

    def __init__(self, fd: int, cell: memoryview) -> None:
        super().__init__(fd, cell)
        status = os.stat(fd)
        self.key = status.st_dev, status.st_ino
        self.is_tmpfile = is_tmpfile(f"/proc/self/fd/{fd}")
        self.is_recreated = False
        """In a file server: whether the tmpfile has been recreated for the host's kernel."""
        self.has_other_users = False
        """Whether a process that is no ancestor of the tree had the file open when the tree left home."""
        self._name = os.path.basename(os.readlink(f"/proc/self/fd/{fd}"))

    def is_log_with(self, flags: int) -> bool:
        """Whether this is a log whose access mode and O_APPEND match the open(2) `flags`."""
        return self.next_offset is not None and self.is_opened_with(flags)

    def is_opened_with(self, flags: int) -> bool:
        """Whether `fd` has the access mode and O_APPEND of `flags`."""
        return not (flags ^ fcntl.fcntl(self.fd, fcntl.F_GETFL)) & _MODE

    def is_called(self, name: bytes) -> bool:
        """In a file server: whether /proc shows the file under `name`. A tmpfile keeps that name after it is linked."""
        return os.fsdecode(name) == (self._name if self.is_tmpfile else os.path.basename(os.readlink(str(self.fd))))

    def is_nameless(self) -> bool:
        """Whether the file was opened without a name, or that name has been deleted."""
        return self.is_tmpfile or has_lost_name(f"/proc/self/fd/{self.fd}")


class SharedDescriptions:
    """The shared descriptions of one process tree, in memory that the home shim shares with its file servers."""

    def __init__(self) -> None:
        cells = memoryview(mmap.mmap(-1, 3 * 8 * FILES_MAX)).cast("q")
        self._fds, self._offsets = cells[:FILES_MAX], cells[FILES_MAX:-FILES_MAX]  # the shim's descriptors; 0 for none
        self._users = cells[-FILES_MAX:]
        self._shim_pid = os.getpid()
        self._files: list[SharedDescription] = []

    def __iter__(self) -> Iterator[SharedDescription]:
        return iter(self._files)

    def add(self, fd: int, *, has_other_users: bool = False, is_contested: bool = False) -> SharedDescription:
        """In the shim: add a description, up to FILES_MAX in all. Takes ownership of `fd`. Raises OSError."""
        index = len(self._files)
        self._fds[index], self._offsets[index] = fd, NO_LOG
        self._users[index] = _OTHER_USERS * has_other_users | _CONTESTED * is_contested
        self._files.append(SharedDescription(fd, self._offsets[index:]))
        return self._files[index]

    def close(self) -> None:
        """In the shim: close and remove all descriptions. Idempotent."""
        self._close_all_but(0)

    def _close_all_but(self, first: int) -> None:
        while len(self._files) > first:
            os.close(self._files.pop().fd)
            self._fds[len(self._files)] = 0

    def for_server(self) -> list[SharedDescription]:
        """In a file server that is still root: all descriptions, with duplicated descriptors. Raises OSError."""
        used = enumerate(itertools.takewhile(bool, self._fds))
        files = [SharedDescription(copy_descriptor(self._shim_pid, fd), self._offsets[index:]) for index, fd in used]
        for file, users in zip(files, self._users, strict=False):
            file.has_other_users, file.is_contested = bool(users & _OTHER_USERS), bool(users & _CONTESTED)
        return files
