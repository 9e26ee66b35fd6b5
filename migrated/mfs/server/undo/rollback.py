"""Sets back the files of one undo log, so that each name has its old or its new contents at every moment.

`prepare` does all that takes time or room, and changes nothing that a user can see.  `link` gives the old files names
again, which `close` takes back.  `finish` is the only step that removes anything.  It needs no room, and makes one
atomic call for each name.  The working directory must be /proc/self/fd.
"""

import contextlib
import logging
import os
import secrets
import stat
from collections.abc import Container
from typing import Final

from migrated.core.reasons.undoing import CannotUndo, NotUndone
from migrated.mfs.protocol.file_origin import path_of
from migrated.mfs.server.open_file import ServedFile
from migrated.mfs.server.undo.changed_file import ChangedFile
from migrated.mfs.server.undo.copies import copy_bytes, match_attributes, opened
from migrated.mfs.server.undo.log import DirectoryEntry, UndoLog
from migrated.mfs.server.undo.set_aside import TakenAway, set_aside

_log = logging.getLogger(__name__)
_TEMPORARY: Final = b".openmosix-old-"


class Rollback:
    """For a log that has just been verified.  Until `finish`, the methods raise CannotUndo or OSError."""

    def __init__(self, log: UndoLog) -> None:
        self._log = log
        self._undone = [file for file in log.files.values() if not file.stays]
        self._restored = {
            name: before
            for name, (before, now) in log.names.items()
            if before is not None and (before is not now or before.old_contents is not None)
        }
        self._added = {
            name: now for name, (before, now) in log.names.items() if before is None and now and not now.stays
        }
        self._grown = [file for file in self._undone if _has_grown(file)]
        self._copies: dict[ChangedFile, int] = {}
        self._linked: dict[DirectoryEntry, bytes] = {}
        """The name under which each restored file waits, if that is not its own."""
        self._made: list[DirectoryEntry] = []
        self._cleanup = contextlib.ExitStack()

    def close(self) -> None:
        """Free the copies.  Before `finish`, this leaves the job's files as they were."""
        with self._cleanup:
            for directory, entry in self._made:
                try:
                    os.unlink(entry, dir_fd=self._log.directories[directory])
                except OSError as error:
                    _log.warning("undo.name_left", extra={"entry": os.fsdecode(entry), "why": str(error)})

    def prepare(self, directory_fd: int) -> None:
        """Set aside in this directory what will be taken away, and copy the old files that have no name left."""
        taken = [TakenAway(path_of(file.fd), file.fd, file.before.st_size) for file in self._grown]
        for name, (_, now) in self._log.names.items():
            if now is not None and not now.stays and (now.is_new or now.old_contents is not None):
                taken.append(TakenAway(self._path(name), now.fd))
        set_aside(sorted(taken), directory_fd)
        for (directory, _), file in self._restored.items():
            is_gone = file.old_contents is not None or not os.stat(file.fd).st_nlink
            if is_gone and stat.S_ISREG(file.before.st_mode) and file not in self._copies:
                self._copies[file] = self._copy(file, self._log.directories[directory])

    def check(self, open_files: Container[ServedFile]) -> None:
        """Raises CannotUndo unless the plan still holds."""
        if any(file.stays for file in self._undone):
            raise CannotUndo(NotUndone.UNDO_USED_BY_OTHERS)
        logs = (file.log.served for file in self._log.files.values() if file.log is not None)
        if any(served.is_inherited and served not in open_files for served in logs):  # its offset is out of reach
            raise CannotUndo(NotUndone.UNDO_UNSUPPORTED)

    def link(self) -> None:
        """Give each old file its name again; a temporary one if the job has put another file there."""
        for name, file in self._restored.items():
            (directory, entry), fd = name, self._log.directories[name[0]]
            if self._log.names[name].now is not None:
                entry = self._linked[name] = _TEMPORARY + secrets.token_hex(8).encode()
            if file in self._copies or os.stat(file.fd).st_nlink:
                os.link(str(self._copies.get(file, file.fd)), entry, dst_dir_fd=fd, follow_symlinks=True)
                self._made.append((directory, entry))
            else:
                os.symlink(os.readlink(b"", dir_fd=file.fd), entry, dir_fd=fd)
                self._made.append((directory, entry))
                os.chown(entry, file.before.st_uid, file.before.st_gid, dir_fd=fd, follow_symlinks=False)
                os.utime(entry, ns=_times(file), dir_fd=fd, follow_symlinks=False)

    def finish(self) -> None:
        """Take away what the job has written.  Raises OSError, with some names set back and the others as they were."""
        self._made = [(directory, entry) for (directory, _), entry in self._linked.items()]
        for file in self._grown:
            _truncate(file)
        for (directory, entry), temporary in self._linked.items():
            fd = self._log.directories[directory]
            os.rename(temporary, entry, src_dir_fd=fd, dst_dir_fd=fd)
            self._made.remove((directory, temporary))
        self._remove_added()
        for file in self._log.files.values():
            if file.log is not None and file.log.served.log is not None:
                file.log.served.log.next_offset = file.log.next_offset
            if not (file.is_new or file.stays or file in self._copies) and file.is_own:
                _set_attributes(file, file.fd)

    def _copy(self, file: ChangedFile, directory_fd: int) -> int:
        if (copy := file.old_contents) is None:
            copy = self._cleanup.enter_context(opened(directory_fd, os.O_TMPFILE | os.O_WRONLY))
            copy_bytes(file.fd, copy, 0, file.before.st_size)
        os.chown(copy, file.before.st_uid, file.before.st_gid)
        match_attributes(file.fd, copy)
        _set_attributes(file, copy)
        os.fsync(copy)
        return copy

    def _remove_added(self) -> None:
        for file in self._added.values():
            if stat.S_ISDIR(file.before.st_mode):
                os.chmod(str(file.fd), stat.S_IRWXU)
        for name in sorted(self._added, key=self._path, reverse=True):  # a directory after its files
            remove = os.rmdir if stat.S_ISDIR(self._added[name].before.st_mode) else os.unlink
            remove(name[1], dir_fd=self._log.directories[name[0]])

    def _path(self, name: DirectoryEntry) -> bytes:
        return os.path.join(path_of(self._log.directories[name[0]]), name[1])


def _has_grown(file: ChangedFile) -> bool:
    """Whether it is an old file that keeps its inode and its names, and has to be truncated."""
    return bool(file.path) and file.old_contents is None and os.stat(file.fd).st_size > file.before.st_size


def _truncate(file: ChangedFile) -> None:
    if file.log is not None and (shared := file.log.served.log) is not None:  # it may be another user's
        os.ftruncate(shared.fd, file.before.st_size)
        os.lseek(shared.fd, file.log.offset, os.SEEK_SET)
    else:
        os.chmod(str(file.fd), stat.S_IMODE(file.before.st_mode) | stat.S_IWUSR)
        os.truncate(str(file.fd), file.before.st_size)


def _set_attributes(file: ChangedFile, fd: int) -> None:
    if stat.S_ISREG(file.before.st_mode):
        os.chmod(str(fd), stat.S_IMODE(file.before.st_mode))
        os.utime(str(fd), ns=_times(file))


def _times(file: ChangedFile) -> tuple[int, int]:
    return file.before.st_atime_ns, file.before.st_mtime_ns
