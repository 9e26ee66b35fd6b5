"""One file that a job has created, changed, renamed or removed: what it was like, and how to make it so again.

The working directory must be /proc/self/fd.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import stat
from collections.abc import Iterator
from typing import Final

from migrated.core.reasons.undoing import CannotUndo, NotUndone
from migrated.mfs.server.open_file import ServedFile
from migrated.mfs.server.undo.saved_blocks import BLOCK_BYTES, BlockStore, SavedBlock
from migrated.mfs.server.undo.use_watch import UseMark

_LABEL: Final = "security.selinux"
"""The one extended attribute that a copy gets by itself."""


class ChangedFile:
    """`fd`: an O_PATH descriptor, which keeps a removed file's contents.  `before`: its status when it was first met.

    A file that `is_new` has been created since the point, so that removing its names is all there is to undo.
    """

    __slots__ = ("_log", "_version", "before", "blocks", "fd", "is_new", "is_written", "key", "mark")

    def __init__(self, fd: int, status: os.stat_result, *, is_new: bool) -> None:
        self.fd, self.before, self.is_new = fd, status, is_new
        self.key = status.st_dev, status.st_ino
        self.mark: UseMark | None = None
        self.blocks: dict[int, SavedBlock] = {}
        self.is_written = False
        self._version = _version_of(status)
        self._log: tuple[ServedFile, int, int | None] | None = None
        """The open file through which it has been written as a log, and both offsets of that before."""

    def check_unchanged(self) -> None:
        """Raises CannotUndo if an old file has changed since the last `note_change`."""
        if not self.is_new and _version_of(os.stat(self.fd)) != self._version:
            raise CannotUndo(NotUndone.UNDO_USED_BY_OTHERS)

    def note_change(self) -> None:
        """The job has changed it."""
        if not self.is_new:
            self._version = _version_of(os.stat(self.fd))

    def check_own(self) -> None:
        """Raises CannotUndo unless this is a regular file whose mode and times we could set."""
        if not stat.S_ISREG(self.before.st_mode):
            raise CannotUndo(NotUndone.UNDO_UNSUPPORTED)
        if not self._is_own:
            raise CannotUndo(NotUndone.UNDO_NOT_OWNER)

    def check_can_copy(self) -> None:
        """Raises CannotUndo unless `restore_name` could make an equal file."""
        if not stat.S_ISLNK(self.before.st_mode):
            self.check_own()
        if not self._is_own or (os.geteuid() and self.before.st_gid not in (os.getegid(), *os.getgroups())):
            raise CannotUndo(NotUndone.UNDO_NOT_OWNER)
        if set(os.listxattr(str(self.fd))) - {_LABEL}:
            raise CannotUndo(NotUndone.UNDO_UNSUPPORTED)

    def continue_log(self, file: ServedFile) -> None:
        """The job is about to write at the shared offset of `file`.  Raises CannotUndo."""
        assert file.log is not None
        if self._log is None:
            self._log = file, os.lseek(file.log.fd, 0, os.SEEK_CUR), file.log.next_offset
        elif self._log[0].log is not file.log:
            raise CannotUndo(NotUndone.UNDO_UNSUPPORTED)

    @property
    def log_file(self) -> ServedFile | None:
        """The file that must still be open for `restore_contents`, if any."""
        return None if self._log is None else self._log[0]

    def unsaved(self, start: int, end: int) -> list[int]:
        """The blocks of the old contents in this range of bytes that have not been saved."""
        end = min(end, self.before.st_size)
        numbers = range(start // BLOCK_BYTES, -(-end // BLOCK_BYTES)) if start < end else ()
        return [number for number in numbers if number not in self.blocks]

    def save(self, numbers: list[int], store: BlockStore) -> None:
        """Copy these blocks into `store`.  Raises CannotUndo, OSError."""
        store.check_room(len(numbers))
        with _opened(self.fd, os.O_RDONLY | os.O_NOATIME) as source:
            for number in numbers:
                self.blocks[number] = store.save(os.pread(source, BLOCK_BYTES, number * BLOCK_BYTES))

    def restore_contents(self, store: BlockStore) -> None:
        """Restore an old file's bytes, size, mode and times, and the offset of a log.  Raises OSError."""
        path, before = str(self.fd), self.before
        if self._log is not None:
            file, offset, next_offset = self._log
            assert file.log is not None
            os.ftruncate(file.log.fd, before.st_size)
            os.lseek(file.log.fd, offset, os.SEEK_SET)
            file.log.next_offset = next_offset
        if not (self._is_own and stat.S_ISREG(before.st_mode)):
            return
        if self.is_written:
            os.chmod(path, stat.S_IMODE(before.st_mode) | stat.S_IWUSR)
            with _opened(self.fd, os.O_WRONLY) as target, open(target, "wb", closefd=False) as writer:
                for number, block in self.blocks.items():
                    writer.seek(number * BLOCK_BYTES)
                    writer.write(store.load(block))
                writer.truncate(before.st_size)
        self._restore_attributes()

    def restore_name(self, directory_fd: int, name: bytes) -> None:
        """Give it a removed name again.  If it has no name left, a copy takes its place.  Raises OSError."""
        if os.stat(self.fd).st_nlink:
            os.link(str(self.fd), name, dst_dir_fd=directory_fd, follow_symlinks=True)
            return
        if stat.S_ISLNK(self.before.st_mode):
            os.symlink(os.readlink(b"", dir_fd=self.fd), name, dir_fd=directory_fd)
        else:
            self._copy_to(directory_fd, name)
        copy = os.open(name, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=directory_fd)
        os.dup2(copy, self.fd, inheritable=False)
        os.close(copy)
        os.chown(str(self.fd), self.before.st_uid, self.before.st_gid)
        self._restore_attributes()

    def _copy_to(self, directory_fd: int, name: bytes) -> None:
        """The name appears only when the copy is complete."""
        with open(str(self.fd), "rb") as source, _opened(directory_fd, os.O_TMPFILE | os.O_WRONLY) as target:
            with open(target, "wb", closefd=False) as writer:
                shutil.copyfileobj(source, writer)
            os.link(str(target), name, dst_dir_fd=directory_fd, follow_symlinks=True)

    def _restore_attributes(self) -> None:
        if stat.S_ISREG(self.before.st_mode):
            os.chmod(str(self.fd), stat.S_IMODE(self.before.st_mode))
        os.utime(str(self.fd), ns=(self.before.st_atime_ns, self.before.st_mtime_ns))

    @property
    def _is_own(self) -> bool:
        return os.geteuid() in (0, self.before.st_uid)


def _version_of(status: os.stat_result) -> tuple[int, ...]:
    """The ctime alone would miss a change within the same tick of the kernel's clock."""
    return status.st_ctime_ns, status.st_mtime_ns, status.st_size, status.st_nlink, status.st_mode


@contextlib.contextmanager
def _opened(path_fd: int, flags: int) -> Iterator[int]:
    fd = os.open(str(path_fd), flags | os.O_NONBLOCK | os.O_CLOEXEC, 0o600)
    try:
        yield fd
    finally:
        os.close(fd)
