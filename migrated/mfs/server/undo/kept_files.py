"""The files and directories that the undo logs of one server keep open, and which job has changed which file."""

from __future__ import annotations

import os
import resource
import stat
from collections.abc import Iterator
from typing import Final

from migrated.core.reasons.undoing import CannotUndo, NotUndone
from migrated.linux import fs_syscalls
from migrated.mfs.protocol.inode import Key
from migrated.mfs.server.dir_lease_grant import LOCAL_FILE_SYSTEMS
from migrated.mfs.server.undo.changed_file import ChangedFile
from migrated.mfs.server.undo.saved_blocks import BlockStore
from migrated.mfs.server.undo.use_watch import UseMark, UseWatch

DESCRIPTORS_MAX: Final = 4096


class KeptFiles:
    """A file belongs to at most one job.  The working directory must be /proc/self/fd."""

    def __init__(self, store: BlockStore) -> None:
        self.store = store
        self.descriptors = 0
        self.job_of: dict[Key, int] = {}
        self._most = min(DESCRIPTORS_MAX, resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 4)
        self._watch = UseWatch()
        self._by_mark: dict[UseMark, int] = {}
        self._used: set[int | None] = set()

    def open(self, path: bytes, directory_fd: int | None = None) -> int:
        """An O_PATH descriptor of a name in a directory, or else of a link in /proc.  Raises CannotUndo, OSError."""
        if self.descriptors >= self._most:
            raise CannotUndo(NotUndone.UNDO_TOO_LARGE)
        fd = os.open(path, os.O_PATH | os.O_CLOEXEC | (directory_fd is not None) * os.O_NOFOLLOW, dir_fd=directory_fd)
        self.descriptors += 1
        return fd

    def close(self, fd: int) -> None:
        """Close a result of `open`."""
        os.close(fd)
        self.descriptors -= 1

    def take(self, job: int, fd: int, *, is_new: bool) -> ChangedFile:
        """Watch the file of `fd`, a result of `open`, for `job`.  Raises CannotUndo or OSError, with `fd` closed."""
        try:
            file = ChangedFile(fd, os.stat(fd), is_new=is_new)
            if (other := self.job_of.get(file.key)) is not None:
                self._used.add(other)
                raise CannotUndo(NotUndone.UNDO_USED_BY_OTHERS)
            if not is_new:  # the directory of a new one has been checked
                check_local(fd)
            if stat.S_ISREG(file.before.st_mode):
                file.mark = self._watch.add(fd)
                self._by_mark[file.mark] = job
        except BaseException:
            self.close(fd)
            raise
        self.job_of[file.key] = job
        return file

    def drop(self, file: ChangedFile) -> None:
        """Undo `take`, and free the file's saved blocks.  Call `poll` first if its job goes on."""
        if file.mark is not None:
            self._watch.remove(file.fd, file.mark)
            self._by_mark.pop(file.mark, None)
        del self.job_of[file.key]
        self.close(file.fd)
        for block in file.blocks.values():
            self.store.drop(block)

    def poll(self) -> None:
        """Find out which files other processes have used."""
        for mark in self._watch.used():
            if mark is None or mark in self._by_mark:
                self._used.add(None if mark is None else self._by_mark[mark])

    def take_used(self) -> Iterator[int | None]:
        """The jobs whose files were found to be used by others, once.  None stands for any job."""
        while self._used:
            yield self._used.pop()


def check_local(fd: int) -> None:
    """Raises CannotUndo unless all uses of the file pass through this kernel."""
    if fs_syscalls.file_system_type(fd) not in LOCAL_FILE_SYSTEMS:
        raise CannotUndo(NotUndone.UNDO_FILE_SYSTEM)
