"""One file that a job has created, changed, renamed or removed: what it was like, and whether others have used it.

The working directory must be /proc/self/fd.
"""

import os
import stat
from typing import Final, NamedTuple

from migrated.core.reasons.undoing import CannotUndo, NotUndone
from migrated.mfs.protocol.file_origin import path_of, version_of
from migrated.mfs.server.open_file import ServedFile

_LABEL: Final = "security.selinux"
"""The one extended attribute that a file may have if it is to come back as a copy."""


class LogOffsets(NamedTuple):
    """The open file through which a job writes at a shared offset, and both offsets of that before."""

    served: ServedFile
    offset: int
    next_offset: int | None


class ChangedFile:
    """`fd`: an O_PATH descriptor, which keeps a removed file's contents.  `before`: its status when it was first met.

    A file that `is_new` has been created since the point.  Since the job has changed it, another process has opened or
    read one that `is_seen`, and changed one that `has_other_writer`.  Either makes a rollback inexact.  The second
    voids the point, unless the job `has_only_appended` text and has not read the file, which then `stays` as it is.
    """

    def __init__(self, fd: int, status: os.stat_result, *, is_new: bool) -> None:
        self.fd, self.before, self.is_new = fd, status, is_new
        self.key = status.st_dev, status.st_ino
        self.path = b"" if is_new else path_of(fd)
        """Where an old file has to be; empty once the job has renamed or removed it."""
        self.is_seen = self.has_other_writer = self.is_input = False
        self.is_held = False
        """Whether all that the job has done to it are writes that are still held."""
        self.is_diagnostics = False
        """Whether it is the standard error of a compiler, whose lines may be repeated."""
        self.has_only_appended = stat.S_ISREG(status.st_mode)
        self.old_contents: int | None = None
        """A nameless copy, if the job has overwritten some of it."""
        self.log: LogOffsets | None = None
        self._version = version_of(status)

    @property
    def is_own(self) -> bool:
        """Whether we may set its mode and times."""
        return os.geteuid() in (0, self.before.st_uid)

    @property
    def stays(self) -> bool:
        """Whether a rollback leaves it as it is, so that the job repeats its lines there unless it `is_held`."""
        return self.is_held or self.has_other_writer or (self.is_seen and self.is_diagnostics and self._has_only_lines)

    @property
    def is_spoiled(self) -> bool:
        """Whether it can be neither set back nor left alone."""
        return self.has_other_writer and not self._has_only_lines

    @property
    def _has_only_lines(self) -> bool:
        """A job that finds its own later lines in its input would not repeat the work that they stand for."""
        return self.has_only_appended and not self.is_input

    @property
    def was_changed(self) -> bool:
        """Whether it is an old file that differs from the last `note_change`."""
        return not self.is_new and version_of(os.stat(self.fd)) != self._version

    def check_unchanged(self) -> None:
        """Raises CannotUndo if it `is_spoiled`."""
        if not self.has_other_writer and self.was_changed:
            self.has_other_writer = True
        if self.is_spoiled:
            raise CannotUndo(NotUndone.UNDO_USED_BY_OTHERS)

    def note_change(self) -> None:
        """The job has changed it."""
        if not self.is_new:
            self._version = version_of(os.stat(self.fd))

    def append(self, data: memoryview) -> None:
        """The job is about to write `data` at whatever the end of the file is then.  Raises CannotUndo."""
        if self.has_only_appended and b"\0" in bytes(data):
            self.alter()

    def alter(self) -> None:
        """The job is about to change it in a way that a rollback has to undo.  Raises CannotUndo."""
        self.has_only_appended = False
        if self.has_other_writer:
            raise CannotUndo(NotUndone.UNDO_USED_BY_OTHERS)

    def check_own(self) -> None:
        """Raises CannotUndo unless this is a regular file whose mode and times we could set."""
        if not stat.S_ISREG(self.before.st_mode):
            raise CannotUndo(NotUndone.UNDO_UNSUPPORTED)
        if not self.is_own:
            raise CannotUndo(NotUndone.UNDO_NOT_OWNER)

    def check_can_copy(self) -> None:
        """Raises CannotUndo unless we could make an equal file."""
        if not stat.S_ISLNK(self.before.st_mode):
            self.check_own()
        if not self.is_own or (os.geteuid() and self.before.st_gid not in (os.getegid(), *os.getgroups())):
            raise CannotUndo(NotUndone.UNDO_NOT_OWNER)
        if set(os.listxattr(str(self.fd))) - {_LABEL}:
            raise CannotUndo(NotUndone.UNDO_UNSUPPORTED)

    def continue_log(self, served: ServedFile) -> None:
        """The job is about to write at the shared offset of `served`.  Raises CannotUndo."""
        assert served.log is not None
        if self.log is None:
            self.log = LogOffsets(served, os.lseek(served.log.fd, 0, os.SEEK_CUR), served.log.next_offset)
        elif self.log.served.log is not served.log:
            raise CannotUndo(NotUndone.UNDO_UNSUPPORTED)
