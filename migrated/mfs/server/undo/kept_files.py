"""The files and directories that the undo logs of one server keep open, and which jobs have changed which file."""

import os
import resource
import stat
from collections.abc import Iterator
from typing import Final

from migrated.core.reasons.undoing import CannotUndo, NotUndone
from migrated.linux.disks.file_systems import file_system_of
from migrated.mfs.protocol.inode import Key
from migrated.mfs.server.undo.changed_file import ChangedFile
from migrated.mfs.server.undo.use_watch import UseMark, UseWatch

DESCRIPTORS_MAX: Final = 4096


class KeptFiles:
    """The working directory must be /proc/self/fd."""

    def __init__(self) -> None:
        self.descriptors = 0
        self._most = min(DESCRIPTORS_MAX, resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 4)
        self._watch = UseWatch()
        self._by_job: dict[Key, dict[int, ChangedFile]] = {}
        self._marks: dict[Key, UseMark] = {}
        self._marked: dict[UseMark, Key] = {}
        self._spoiled: set[int] = set()

    def __contains__(self, key: Key) -> bool:
        return key in self._by_job

    def open(self, path: bytes, directory_fd: int | None = None) -> int:
        """An O_PATH descriptor of a name in a directory, or else of a link in /proc.  Raises CannotUndo, OSError."""
        return self._open(path, os.O_PATH | (directory_fd is not None) * os.O_NOFOLLOW, directory_fd)

    def create(self, directory_fd: int) -> int:
        """A new file without a name, open for writing.  Raises CannotUndo, OSError."""
        return self._open(b"%d" % directory_fd, os.O_TMPFILE | os.O_WRONLY, None)

    def close(self, fd: int) -> None:
        """Close a result of `open` or `create`."""
        os.close(fd)
        self.descriptors -= 1

    def take(self, job: int, fd: int, *, is_new: bool) -> ChangedFile:
        """Watch the file of `fd`, a result of `open`, for `job`.  Raises CannotUndo or OSError, with `fd` closed."""
        try:
            file = ChangedFile(fd, os.stat(fd), is_new=is_new)
            self.note_use(file.key, job, is_writer=True)
            if not is_new:  # the directory of a new one has been checked
                check_local(fd)
            if stat.S_ISREG(file.before.st_mode) and file.key not in self._marks:
                self._marks[file.key] = mark = self._watch.add(fd)
                self._marked[mark] = file.key
        except BaseException:
            self.close(fd)
            raise
        file.has_other_writer = file.key in self._by_job
        self._by_job.setdefault(file.key, {})[job] = file
        return file

    def drop(self, job: int, file: ChangedFile) -> None:
        """Undo `take`.  Call `poll` first if the job goes on."""
        del self._by_job[file.key][job]
        if not self._by_job[file.key]:
            del self._by_job[file.key]
            if (mark := self._marks.pop(file.key, None)) is not None:
                self._watch.remove(file.fd, mark)
                self._marked.pop(mark, None)
        self.close(file.fd)
        if file.old_contents is not None:
            self.close(file.old_contents)

    def note_use(self, key: Key, by_job: int | None = None, *, is_writer: bool = False) -> None:
        """A job of this server, or else another process, uses the file."""
        for job, file in self._by_job.get(key, {}).items():
            if job != by_job:
                file.is_seen = True
                file.has_other_writer |= is_writer
                if file.is_spoiled:
                    self._spoiled.add(job)

    def reopen(self, file: ChangedFile, name: bytes, directory_fd: int) -> None:
        """Hold the file by this name.  One that was found through home's mounts could not be linked there again."""
        fd = self.open(name, directory_fd)
        if os.path.sameopenfile(fd, file.fd):
            os.dup2(fd, file.fd, inheritable=False)
        self.close(fd)

    def poll(self) -> None:
        """Find out which files other processes have used."""
        for mark, is_writer in self._watch.used():
            if mark is None:
                for key in self._by_job:
                    self.note_use(key, is_writer=is_writer)
            elif mark in self._marked:
                self.note_use(self._marked[mark], is_writer=is_writer)

    def take_spoiled(self) -> Iterator[int]:
        """The jobs that have lost their point because others have changed their files, once."""
        while self._spoiled:
            yield self._spoiled.pop()

    def _open(self, path: bytes, flags: int, directory_fd: int | None) -> int:
        if self.descriptors >= self._most:
            raise CannotUndo(NotUndone.UNDO_TOO_LARGE)
        fd = os.open(path, flags | os.O_CLOEXEC, 0o600, dir_fd=directory_fd)
        self.descriptors += 1
        return fd


def check_local(fd: int) -> None:
    """Raises CannotUndo unless all uses of the file pass through this kernel."""
    if not file_system_of(fd).is_watched:
        raise CannotUndo(NotUndone.UNDO_FILE_SYSTEM)
