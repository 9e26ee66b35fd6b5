"""What one job has done to files since its recovery point, and the rollback.

A name that the job has *added* is simply removed again, so a temporary file leaves nothing in the log.  What it has
done to the names that existed before is a list of steps, which are reversed afterwards.  The two orders are independent
because no old name may move into a new directory, and no old directory may be renamed or removed.

The methods that announce a change raise CannotUndo or OSError, and otherwise return what to call once it is made.  The
working directory must be /proc/self/fd.
"""

from __future__ import annotations

import os
import stat
import time
from collections import Counter
from collections.abc import Callable, Container
from typing import Final, NamedTuple

from migrated.core.reasons.undoing import CannotUndo, NotUndone
from migrated.linux import fs_syscalls
from migrated.mfs.protocol.inode import Inode, Key
from migrated.mfs.server.open_file import ServedFile
from migrated.mfs.server.undo.changed_file import ChangedFile
from migrated.mfs.server.undo.kept_files import KeptFiles, check_local
from migrated.mfs.server.undo.saved_blocks import BLOCK_BYTES
from migrated.mfs.server.write_credits import has_room

ENTRIES_MAX: Final = 4096
REMOVED_BYTES_MAX: Final = 1 << 30
_SAVED_AT_ONCE_BYTES, _SAVED_BYTES_PER_S = 4 << 20, 16 << 20
"""Copying old contents at this rate takes under 3 % of a job's time."""
_NO_REPLACE: Final = 1
_Name = tuple[Key, bytes]
"""A directory and a name in it."""
Afterwards = Callable[[], None]


class _Step(NamedTuple):
    """An old name of `file` was renamed to `target`, or removed if that is None."""

    file: ChangedFile
    source: _Name
    target: _Name | None


class UndoLog:
    """The log of `job`.  `open_at_point`: the files that must not come back as copies.  `is_open`: for any file now."""

    def __init__(
        self, job: int, kept: KeptFiles, open_at_point: Container[Key], is_open: Callable[[Key], bool]
    ) -> None:
        self._job, self._kept, self._open_at_point, self._is_open = job, kept, open_at_point, is_open
        self._began_s = time.monotonic()
        self._files: dict[Key, ChangedFile] = {}
        self._directories: dict[Key, int] = {}
        self._added: dict[_Name, ChangedFile] = {}
        self._steps: list[_Step] = []
        self._after_steps: dict[_Name, ChangedFile | None] = {}
        self._nameless: set[Key] = set()
        """New files that were open when they lost their last name, or never had one."""
        self._saved_bytes = self._removed_bytes = 0
        self._removed_from: dict[int, int] = {}
        """By device, the descriptor of a directory from which contents are kept."""

    def close(self) -> None:
        """Free all that the log holds."""
        for file in self._files.values():
            self._kept.drop(file)
        for fd in self._directories.values():
            self._kept.close(fd)

    def is_new(self, key: Key) -> bool:
        """Whether the job has created this file, so that changes to it need no record."""
        return (file := self._files.get(key)) is not None and file.is_new

    def change(self, fd: int, start: int = 0, end: int = 0, *, is_write: bool = True) -> Afterwards | None:
        """The size, mode or times of the file `fd` are to change, and the bytes from `start` to `end`."""
        if (file := self._old_file(fd)) is None:
            return None
        file.check_own()
        file.is_written |= is_write
        if numbers := file.unsaved(start, end):
            self._saved_bytes += len(numbers) * BLOCK_BYTES
            if self._saved_bytes > _SAVED_AT_ONCE_BYTES + _SAVED_BYTES_PER_S * (time.monotonic() - self._began_s):
                raise CannotUndo(NotUndone.UNDO_TOO_LARGE)
            file.save(numbers, self._kept.store)
        return file.note_change

    def continue_log(self, served: ServedFile) -> Afterwards | None:
        """The job is to write at the offset that `served` shares with processes at home."""
        if (file := self._old_file(served.fd)) is None:
            return None
        file.continue_log(served)
        return file.note_change

    def add_nameless(self, key: Key) -> None:
        """The job has created a file without a name."""
        self._check_size()
        self._nameless.add(key)

    def look_up(self, directory: Inode, name: bytes) -> os.stat_result | None:
        """The status of a name that is about to change; None if it is missing."""
        self._check_size()
        if directory.key not in self._directories:
            check_local(directory.fd)
            self._directories[directory.key] = self._kept.open(b"%d" % directory.fd)
        return self._checked_status((directory.key, name))

    def created(self, directory: Inode, name: bytes, fd: int | None = None) -> None:
        """After `look_up`: the job has created a file of this name, which it may have open as `fd`."""
        own = self._kept.open(name, directory.fd) if fd is None else self._kept.open(b"%d" % fd)
        file = self._added[directory.key, name] = self._take(own, is_new=True)
        if stat.S_ISREG(file.before.st_mode) and file.before.st_size:  # somebody was faster
            raise CannotUndo(NotUndone.UNDO_USED_BY_OTHERS)

    def link(self, source: Inode, directory: Inode, name: bytes) -> Afterwards:
        """`source` is to get a further name."""
        self.look_up(directory, name)
        file = self._files.get(source.key) or self._old_file(source.fd)
        if file is None:
            file = self._take(self._kept.open(b"%d" % source.fd), is_new=True)
        elif not file.before.st_nlink and not file.is_new:  # it could not be linked a second time
            raise CannotUndo(NotUndone.UNDO_UNSUPPORTED)
        file.check_unchanged()

        def linked() -> None:
            self._added[directory.key, name] = file
            file.note_change()

        return linked

    def remove(self, directory: Inode, name: bytes) -> Afterwards:
        """A name is to be removed."""
        if (status := self.look_up(directory, name)) is None:
            raise CannotUndo(NotUndone.UNDO_USED_BY_OTHERS)  # if it can be removed nevertheless
        return self._remove((directory.key, name), status)

    def rename(self, old_directory: Inode, old: bytes, new_directory: Inode, new: bytes) -> Afterwards | None:
        """A name is to be renamed, which may replace another."""
        source, target = (old_directory.key, old), (new_directory.key, new)
        status, replaced = self.look_up(old_directory, old), self.look_up(new_directory, new)
        if status is None:
            raise CannotUndo(NotUndone.UNDO_USED_BY_OTHERS)  # if it can be renamed nevertheless
        if replaced is not None and os.path.samestat(status, replaced):
            return None
        if source not in self._added and (stat.S_ISDIR(status.st_mode) or self.is_new(new_directory.key)):
            raise CannotUndo(NotUndone.UNDO_UNSUPPORTED)
        file = self._file_at(source, status)
        removed = None if replaced is None else self._remove(target, replaced)

        def renamed() -> None:
            if removed is not None:
                removed()
            if source in self._added:
                self._added[target] = self._added.pop(source)
            else:
                self._steps.append(_Step(file, source, target))
                self._after_steps |= {source: None, target: file}
            file.note_change()

        return renamed

    def check_room(self) -> None:
        """Raises CannotUndo if the log takes room on a disk that is nearly full."""
        if self._saved_bytes:
            self._kept.store.check_room()
        if not all(map(has_room, self._removed_from.values())):
            raise CannotUndo(NotUndone.UNDO_DISK_FULL)

    def verify(self, open_files: Container[ServedFile]) -> None:
        """Raises CannotUndo or OSError unless the files and names are as the job has left them."""
        for name in (*self._added, *self._after_steps):
            self._checked_status(name)
        links = Counter(file.key for file in self._added.values())
        entries = Counter(directory for directory, _ in self._added)
        for file in self._files.values():
            file.check_unchanged()
            if file.log_file is not None and file.log_file not in open_files:
                raise CannotUndo(NotUndone.UNDO_UNSUPPORTED)
            if file.is_new and stat.S_ISDIR(file.before.st_mode):
                is_intact = len(os.listdir(str(file.fd))) == entries[file.key]
            else:
                is_intact = not file.is_new or os.stat(file.fd).st_nlink == links[file.key]
            if not is_intact:
                raise CannotUndo(NotUndone.UNDO_USED_BY_OTHERS)

    def roll_back(self) -> None:
        """After `verify`: undo everything.  Raises OSError, with a part of it undone."""
        for file in self._files.values():
            if not file.is_new:
                file.restore_contents(self._kept.store)
        self._remove_added()
        for file, (directory, name), target in reversed(self._steps):
            fd = self._directories[directory]
            if target is None:
                file.restore_name(fd, name)
            else:
                fs_syscalls.renameat2(self._directories[target[0]], target[1], fd, name, _NO_REPLACE)

    def _remove_added(self) -> None:
        inner: dict[Key, list[_Name]] = {}
        for name in self._added:
            inner.setdefault(name[0], []).append(name)
        parents_first = [name for name in self._added if not self.is_new(name[0])]
        for name in parents_first:
            if stat.S_ISDIR((file := self._added[name]).before.st_mode):
                os.chmod(str(file.fd), stat.S_IRWXU)
                parents_first.extend(inner.get(file.key, ()))
        for name in reversed(parents_first):
            remove = os.rmdir if stat.S_ISDIR(self._added[name].before.st_mode) else os.unlink
            remove(name[1], dir_fd=self._directories[name[0]])

    def _remove(self, name: _Name, status: os.stat_result) -> Afterwards:
        file = self._file_at(name, status)
        if name not in self._added:
            self._check_can_keep(file, name[0])

        def removed() -> None:
            if self._added.pop(name, None) is None:
                self._steps.append(_Step(file, name, None))
                self._after_steps[name] = None
            file.note_change()
            if file.is_new and not os.stat(file.fd).st_nlink:
                self._forget(file)

        return removed

    def _check_can_keep(self, file: ChangedFile, directory: Key) -> None:
        if file.is_new:  # another process has given it this name
            raise CannotUndo(NotUndone.UNDO_USED_BY_OTHERS)
        if file.key in self._open_at_point:
            raise CannotUndo(NotUndone.UNDO_OPEN_FILE_REMOVED)
        file.check_can_copy()
        self._removed_bytes += os.stat(file.fd).st_size
        if self._removed_bytes > REMOVED_BYTES_MAX:
            raise CannotUndo(NotUndone.UNDO_TOO_LARGE)
        self._removed_from[directory[0]] = self._directories[directory]
        self.check_room()

    def _forget(self, file: ChangedFile) -> None:
        """A new file has lost its last name."""
        self._kept.poll()
        self._kept.drop(self._files.pop(file.key))
        if (fd := self._directories.pop(file.key, None)) is not None:
            self._kept.close(fd)
        elif self._is_open(file.key):
            self._nameless.add(file.key)

    def _checked_status(self, name: _Name) -> os.stat_result | None:
        try:
            status = os.stat(name[1], dir_fd=self._directories[name[0]], follow_symlinks=False)
        except FileNotFoundError:
            status = None
        if name in self._added or name in self._after_steps:
            expected = self._added.get(name) or self._after_steps[name]
            if (status and (status.st_dev, status.st_ino)) != (expected and expected.key):
                raise CannotUndo(NotUndone.UNDO_USED_BY_OTHERS)
        return status

    def _file_at(self, name: _Name, status: os.stat_result) -> ChangedFile:
        if (file := self._files.get((status.st_dev, status.st_ino))) is None:
            file = self._take(self._kept.open(name[1], self._directories[name[0]]), is_new=False)
        file.check_unchanged()
        return file

    def _old_file(self, fd: int) -> ChangedFile | None:
        """The record of the file `fd`; None if it is new."""
        status = os.stat(fd)
        if (file := self._files.get(key := (status.st_dev, status.st_ino))) is None:
            if key in self._nameless and not status.st_nlink:
                return None
            file = self._take(self._kept.open(b"%d" % fd), is_new=False)
        file.check_unchanged()
        return None if file.is_new else file

    def _take(self, fd: int, *, is_new: bool) -> ChangedFile:
        file = self._kept.take(self._job, fd, is_new=is_new)
        self._files[file.key] = file
        return file

    def _check_size(self) -> None:
        if len(self._added) + len(self._steps) + len(self._nameless) >= ENTRIES_MAX:
            raise CannotUndo(NotUndone.UNDO_TOO_LARGE)
