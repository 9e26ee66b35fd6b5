"""What one job has read and changed since its recovery point.

For each name that the job has touched, the log has the file that it led to at the point, and the one that it leads to
now.  A temporary file therefore leaves nothing in the log.  No old directory may be renamed or removed, so that the
names can be set back one by one, in any order.

The methods that announce a change raise CannotUndo or OSError, and otherwise return what to call once it is made.  The
working directory must be /proc/self/fd.
"""

import os
import stat
import time
from collections import Counter
from collections.abc import Callable, Container, Iterator
from typing import Final, NamedTuple

from migrated.core.reasons.undoing import CannotUndo, NotExact, NotUndone
from migrated.linux.disks.file_systems import ROOM_BYTES, room_bytes
from migrated.mfs.protocol.file_origin import FileOrigin, path_of
from migrated.mfs.protocol.inode import Inode, Key
from migrated.mfs.server.open_file import ServedFile
from migrated.mfs.server.undo.changed_file import ChangedFile
from migrated.mfs.server.undo.copies import copy_bytes
from migrated.mfs.server.undo.inputs import Inputs
from migrated.mfs.server.undo.kept_files import KeptFiles, check_local

ENTRIES_MAX: Final = 4096
OLD_BYTES_MAX: Final = 1 << 30
_COPIED_AT_ONCE_BYTES, _COPIED_BYTES_PER_S, _COPY_BYTES_MAX = 4 << 20, 16 << 20, 256 << 20
"""Copying old contents at this rate takes under 3 % of a job's time."""
DirectoryEntry = tuple[Key, bytes]
"""A directory and a name in it."""
Afterwards = Callable[[], None]


class NameChange(NamedTuple):
    """What a name led to at the point, and what it leads to now."""

    before: ChangedFile | None
    now: ChangedFile | None


class UndoLog:
    """The log of `job`.  `is_open` says whether a file is open on the host now.

    `open_at_point`: the files that must keep their names and inodes; None if the point is the job's exec.
    `diagnostics`: the standard error of a compiler.
    """

    def __init__(
        self,
        job: int,
        kept: KeptFiles,
        open_at_point: Container[Key] | None,
        is_open: Callable[[Key], bool],
        diagnostics: Key | None,
    ) -> None:
        self._diagnostics = diagnostics
        self._job, self._kept, self._open_at_point, self._is_open = job, kept, open_at_point, is_open
        self.began_s = time.monotonic()
        self.inputs = Inputs()
        self.files: dict[Key, ChangedFile] = {}
        self.directories: dict[Key, int] = {}
        self.names: dict[DirectoryEntry, NameChange] = {}
        self._places: dict[Key, tuple[bytes, int, int, int]] = {}
        """The path, mode, owner and group of each old directory."""
        self._nameless: set[Key] = set()
        """New files that were open when they lost their last name, or never had one."""
        self._open_directories: set[Key] = set()
        """The new directories that other processes may have found."""
        self._seen_and_removed: list[bytes] = []
        self._copied_bytes = self._old_bytes = 0
        self._kept_on: dict[int, int] = {}
        """By device, the descriptor of a directory from which contents are kept."""

    def close(self) -> None:
        """Free all that the log holds."""
        for file in self.files.values():
            self._kept.drop(self._job, file)
        for fd in self.directories.values():
            self._kept.close(fd)

    def is_new(self, key: Key) -> bool:
        """Whether the job has created this file."""
        return (file := self.files.get(key)) is not None and file.is_new

    def needs_no_record(self, key: Key) -> bool:
        """Whether a rollback removes this file, whatever further changes the job makes to it."""
        return (file := self.files.get(key)) is not None and file.is_new and not file.has_only_appended

    def read(self, origin: FileOrigin) -> None:
        """The job has opened a file for reading, or followed a symbolic link."""
        if (file := self.files.get(origin.key)) is None:
            self.inputs.add(origin)
        else:
            file.is_input = True

    def change(self, fd: int, start: int = 0, end: int = 0) -> Afterwards | None:
        """The size, mode or times of the file `fd` are to change, and the bytes from `start` to `end`."""
        if (file := self._file_of(fd)) is None:
            return None
        file.alter()
        if not file.is_new:
            file.check_own()
            if start < min(end, file.before.st_size) and file.old_contents is None:
                self._copy_old_contents(file)
        return file.note_change

    def append(self, served: ServedFile, data: memoryview, *, is_at_shared_offset: bool) -> Afterwards | None:
        """The job is to write `data` at the end of a file."""
        if (file := self._file_of(served.fd)) is None:
            return None
        if is_at_shared_offset:
            file.continue_log(served)
        elif not file.is_own:  # we could not truncate it
            file.has_other_writer = True
        file.append(data)
        return file.note_change

    def add_nameless(self, key: Key) -> None:
        """The job has created a file without a name."""
        self._check_size()
        self._nameless.add(key)

    def look_up(self, directory: Inode, name: bytes) -> os.stat_result | None:
        """The status of a name that is about to change; None if it is missing."""
        self._check_size()
        if directory.key not in self.directories:
            self._add_directory(directory.key, b"%d" % directory.fd)
        return self._checked_status((directory.key, name))

    def created(self, directory: Inode, name: bytes, fd: int | None = None, *, is_log: bool = False) -> None:
        """After `look_up`: the job has created a file of this name, which it may have open as `fd`.

        `is_log`: it would have appended to an existing file just as well.
        """
        own = self._kept.open(name, directory.fd) if fd is None else self._kept.open(b"%d" % fd)
        file = self._take(own, is_new=True)
        file.has_other_writer |= stat.S_ISREG(file.before.st_mode) and file.before.st_size > 0  # one was faster
        self._set((directory.key, name), None, file)
        if not is_log:
            file.alter()

    def made_directory(self, directory: Inode, name: bytes, mode: int) -> None:
        """Like `created`.  `mode`: what the job has asked for, before its umask.

        A process that has found the directory, as `mkdir -p` does, causes no event and may use it much later.  That is
        not to be expected of a private one, as from mkdtemp(3).
        """
        self.created(directory, name)
        if mode & (stat.S_IRWXG | stat.S_IRWXO) and not self.is_new(directory.key):
            made = self.names[directory.key, name].now
            assert made is not None
            self._open_directories.add(made.key)

    def link(self, source: Inode, directory: Inode, name: bytes) -> Afterwards:
        """`source` is to get a further name."""
        self.look_up(directory, name)
        file = self._file_of(source.fd) or self._take(self._kept.open(b"%d" % source.fd), is_new=True)
        if not file.before.st_nlink and not file.is_new:  # it could not be linked a second time
            raise CannotUndo(NotUndone.UNDO_UNSUPPORTED)
        file.alter()

        def linked() -> None:
            self._set((directory.key, name), None, file)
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
        file = self._file_leaving(source, status)
        removed = None if replaced is None else self._remove(target, replaced)

        def renamed() -> None:
            if removed is not None:
                removed()
            self._set(source, file, None)
            self._set(target, None, file)
            file.note_change()

        return renamed

    def check_room(self) -> None:
        """Raises CannotUndo if the log takes room on a disk, or under a quota, that is nearly full."""
        if any(room_bytes(fd) < ROOM_BYTES for fd in self._kept_on.values()):
            raise CannotUndo(NotUndone.UNDO_DISK_FULL)

    def verify(self) -> None:
        """Raises CannotUndo or OSError unless the changes could be undone now, and the job could then repeat them."""
        if any(_place_of(self.directories[key]) != place for key, place in self._places.items()):
            raise CannotUndo(NotUndone.UNDO_DIRECTORY_CHANGED)
        undone = {name: now for name, (_, now) in self.names.items() if now is None or not now.stays}
        for name in undone:
            self._checked_status(name)
        links = Counter(file.key for file in undone.values() if file is not None)
        entries = Counter(directory for (directory, _), file in undone.items() if file is not None)
        for file in self.files.values():
            file.check_unchanged()
            if not file.stays:
                self._verify_file(file, entries[file.key] if stat.S_ISDIR(file.before.st_mode) else links[file.key])
        self.inputs.verify()

    @property
    def is_exact(self) -> bool:
        """Whether no other process is known to be affected by a rollback."""
        return next(self._differences(), None) is None

    def differences(self) -> Iterator[tuple[NotExact, bytes]]:
        """How a rollback affects other processes, and by which path.  Raises OSError."""
        return ((kind, one if isinstance(one, bytes) else path_of(one.fd)) for kind, one in self._differences())

    def _differences(self) -> Iterator[tuple[NotExact, ChangedFile | bytes]]:
        for file in self.files.values():
            if file.stays:
                if not (file.is_diagnostics or file.is_held):
                    yield NotExact.INEXACT_LINES, file
            elif file.is_seen:
                yield NotExact.INEXACT_READ, file
            elif file.key in self._open_directories:
                yield NotExact.INEXACT_DIRECTORY, file
        for path in self._seen_and_removed:
            yield NotExact.INEXACT_READ, path

    @staticmethod
    def _verify_file(file: ChangedFile, known_names: int) -> None:
        """`known_names`: those that the log has for a regular file, or in a directory."""
        status = os.stat(file.fd)
        if file.is_new:
            if known_names != (len(os.listdir(str(file.fd))) if stat.S_ISDIR(status.st_mode) else status.st_nlink):
                raise CannotUndo(NotUndone.UNDO_USED_BY_OTHERS)
        elif file.path and path_of(file.fd) != file.path:
            raise CannotUndo(NotUndone.UNDO_DIRECTORY_CHANGED)
        elif status.st_nlink and file.old_contents is None:
            has_other_names = not file.path or status.st_nlink != file.before.st_nlink
            if has_other_names and status.st_size != file.before.st_size:  # one call cannot set both back
                raise CannotUndo(NotUndone.UNDO_UNSUPPORTED)

    def _copy_old_contents(self, file: ChangedFile) -> None:
        """A rollback puts the copy in the file's place, since writing the old bytes back could stop halfway."""
        self._check_closed_at_point(file)
        file.check_can_copy()
        if os.stat(file.fd).st_nlink != 1 or file.before.st_nlink != 1:
            raise CannotUndo(NotUndone.UNDO_UNSUPPORTED)
        self._copied_bytes += (size_bytes := file.before.st_size)
        allowed_bytes = _COPIED_AT_ONCE_BYTES + _COPIED_BYTES_PER_S * (time.monotonic() - self.began_s)
        if self._copied_bytes > allowed_bytes or size_bytes > _COPY_BYTES_MAX:
            raise CannotUndo(NotUndone.UNDO_TOO_LARGE)
        path, entry = os.path.split(path_of(file.fd))
        status = os.stat(path)
        if (directory := (status.st_dev, status.st_ino)) not in self.directories:
            self._add_directory(directory, path)
        if (found := self._checked_status((directory, entry))) is None or not os.path.samestat(found, file.before):
            raise CannotUndo(NotUndone.UNDO_UNSUPPORTED)
        self._keep_old_contents(file, directory)
        file.old_contents = self._kept.create(self.directories[directory])
        copy_bytes(file.fd, file.old_contents, 0, size_bytes)
        self._set((directory, entry), file, file)

    def _remove(self, name: DirectoryEntry, status: os.stat_result) -> Afterwards:
        file = self._file_leaving(name, status)
        if not file.is_new and status.st_nlink == 1 and file.old_contents is None:
            file.check_can_copy()
            self._keep_old_contents(file, name[0])

        def removed() -> None:
            self._set(name, file, None)
            file.note_change()
            if file.is_new and not os.stat(file.fd).st_nlink:
                self._forget(file)

        return removed

    def _file_leaving(self, name: DirectoryEntry, status: os.stat_result) -> ChangedFile:
        """The file that is about to lose this name."""
        if (file := self.files.get((status.st_dev, status.st_ino))) is None:
            file = self._take(self._kept.open(name[1], self.directories[name[0]]), is_new=False)
        file.alter()
        file.check_unchanged()
        if file.is_new and name not in self.names:  # another process has given it this name
            raise CannotUndo(NotUndone.UNDO_USED_BY_OTHERS)
        if not file.is_new and (name not in self.names or self.names[name].before is file):
            self._check_closed_at_point(file)
            if not stat.S_ISLNK(status.st_mode):
                file.check_own()
            self._kept.reopen(file, name[1], self.directories[name[0]])
        return file

    def _check_closed_at_point(self, file: ChangedFile) -> None:
        if self._open_at_point is not None and file.key in self._open_at_point:
            raise CannotUndo(NotUndone.UNDO_OPEN_FILE_REMOVED)

    def _keep_old_contents(self, file: ChangedFile, directory: Key) -> None:
        self._old_bytes += os.stat(file.fd).st_size
        if self._old_bytes > OLD_BYTES_MAX:
            raise CannotUndo(NotUndone.UNDO_TOO_LARGE)
        self._kept_on[directory[0]] = self.directories[directory]
        self.check_room()

    def _set(self, name: DirectoryEntry, was: ChangedFile | None, now: ChangedFile | None) -> None:
        before = self.names.pop(name).before if name in self.names else was
        if before is not None and now is not before:
            before.path = b""
        if before is not None and now is not None:
            now.alter()
            if stat.S_ISDIR(now.before.st_mode):  # rename(2) cannot put a file in its place
                raise CannotUndo(NotUndone.UNDO_UNSUPPORTED)
        if before is not None or now is not None:
            self.names[name] = NameChange(before, now)

    def _forget(self, file: ChangedFile) -> None:
        """A new file has lost its last name."""
        self._kept.poll()
        if file.is_seen:
            self._check_size()
            self._seen_and_removed.append(path_of(file.fd))
        self._open_directories.discard(file.key)
        self._kept.drop(self._job, self.files.pop(file.key))
        if (fd := self.directories.pop(file.key, None)) is not None:
            self._kept_on = {device: other for device, other in self._kept_on.items() if other != fd}
            self._kept.close(fd)
        elif self._is_open(file.key):
            self._nameless.add(file.key)

    def _add_directory(self, key: Key, path: bytes) -> None:
        self.directories[key] = fd = self._kept.open(path)
        check_local(fd)
        if not self.is_new(key):
            self._places[key] = _place_of(fd)

    def _checked_status(self, name: DirectoryEntry) -> os.stat_result | None:
        try:
            status = os.stat(name[1], dir_fd=self.directories[name[0]], follow_symlinks=False)
        except FileNotFoundError:
            status = None
        if name in self.names:
            expected = self.names[name].now
            if (status and (status.st_dev, status.st_ino)) != (expected and expected.key):
                raise CannotUndo(NotUndone.UNDO_USED_BY_OTHERS)
        return status

    def _file_of(self, fd: int) -> ChangedFile | None:
        """The record of the file `fd`; None if it is new and has no name."""
        status = os.stat(fd)
        if (file := self.files.get(key := (status.st_dev, status.st_ino))) is None:
            if key in self._nameless and not status.st_nlink:
                return None
            file = self._take(self._kept.open(b"%d" % fd), is_new=False)
        file.check_unchanged()
        return file

    def _take(self, fd: int, *, is_new: bool) -> ChangedFile:
        file = self._kept.take(self._job, fd, is_new=is_new)
        self.files[file.key] = file
        file.is_input, file.is_diagnostics = self.inputs.remove(file.key), file.key == self._diagnostics
        return file

    def _check_size(self) -> None:
        if len(self.names) + len(self._nameless) + len(self._seen_and_removed) >= ENTRIES_MAX:
            raise CannotUndo(NotUndone.UNDO_TOO_LARGE)


def _place_of(directory_fd: int) -> tuple[bytes, int, int, int]:
    """The path of a removed directory ends in " (deleted)"."""
    status = os.stat(directory_fd)
    return path_of(directory_fd), status.st_mode, status.st_uid, status.st_gid
