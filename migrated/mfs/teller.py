"""Tells the inotify objects of a guest what home has changed in the files and directories they watch.

Looks at these every now and then, compares, and does once more what home has done (see `retelling`), so that the kernel
tells of it as of any change.  Of names that the guest has made or removed itself it has: a watch of our own knows.
Blocks while home does not answer: for a process of its own, which must have the guest's root as working directory.
"""

from __future__ import annotations

import contextlib
import errno
import os
import stat
import time
from abc import ABC, abstractmethod
from collections.abc import Iterable
from typing import NamedTuple

from migrated.mfs import syscalls
from migrated.mfs.retelling import TELLER
from migrated.survey.inotify_marks import Mark
from migrated.survey.quiet_stat import FileStatus, quiet_stat

_MOVED_FROM, _MOVED_TO, _CREATE, _DELETE = 0x40, 0x80, 0x100, 0x200
_EXPECTED_S = 5.0
"""Until a new watch of the guest is among the marks."""
_KEEP, _ANY_TIME = (0, syscalls.UTIME_OMIT), (0, 0)


class Teller:
    """For one guest.  The process becomes the user of these requests for good; it needs root's rights."""

    def __init__(self) -> None:
        syscalls.prctl(syscalls.PR_SET_SECUREBITS, syscalls.SECBIT_NO_SETUID_FIXUP)
        syscalls.set_fs_ids(TELLER, 0)
        self._device = os.stat(".").st_dev
        self._own = syscalls.inotify_init(os.O_NONBLOCK | os.O_CLOEXEC)
        self._watched: dict[bytes, _Watched] = {}
        self._by_number: dict[int, _Watched] = {}

    def look(self, marks: Iterable[Mark], *, is_first: bool = False) -> None:
        """Tell what has changed since the last look.  `is_first`: files that are new to us may have changed before."""
        device = os.major(self._device) << 20 | os.minor(self._device)
        wanted = {mark.handle: mark for mark in marks if mark.device == device}
        self._watched = {handle: watched for handle, watched in self._watched.items() if handle in wanted}
        for handle, mark in wanted.items():
            with contextlib.suppress(OSError):  # it is gone, or home does not let us: nothing can be told
                if handle not in self._watched:
                    self._watched[handle] = self._take(syscalls.open_by_handle(mark.handle_type, mark.handle))
                self._hear()
                self._watched[handle].compare(is_first=is_first)
        self._hear()
        for watched in set(self._by_number.values()) - set(self._watched.values()):
            if time.monotonic() >= watched.expected_until_s:
                self._forget(watched)

    def expect(self, fd: int) -> None:
        """The guest is about to watch this: changes count from now on.  Owns `fd`.  Raises OSError."""
        watched = self._take(fd)
        watched.expected_until_s = time.monotonic() + _EXPECTED_S
        self._hear()
        watched.compare(is_first=False)

    def _take(self, fd: int) -> _Watched:
        """Owns `fd`."""
        with contextlib.ExitStack() as undo:
            undo.callback(os.close, fd)
            believed = quiet_stat(path := f"/proc/self/fd/{fd}")
            if believed.st_dev != self._device:
                raise OSError(errno.EXDEV, "no file of home's: there, what we do would really be done")
            number = syscalls.inotify_add_watch(self._own, path, _MOVED_FROM | _MOVED_TO | _CREATE | _DELETE)
            if number not in self._by_number:
                undo.callback(syscalls.inotify_rm_watch, self._own, number)
                self._by_number[number] = _Directory(fd) if stat.S_ISDIR(believed.st_mode) else _File(fd, believed)
                self._by_number[number].number = number
                undo.pop_all()
        return self._by_number[number]

    def _forget(self, watched: _Watched) -> None:
        del self._by_number[watched.number]
        with contextlib.suppress(OSError):
            syscalls.inotify_rm_watch(self._own, watched.number)
        os.close(watched.fd)

    def _hear(self) -> None:
        """Take in what the kernel has told already: of the guest, and of us."""
        for number, mask, name in syscalls.inotify_events(self._own):
            if number in self._by_number:
                self._by_number[number].told(mask, name)


class _Watched(ABC):
    """One inode, by a descriptor that only names it."""

    def __init__(self, fd: int) -> None:
        self.fd = fd
        self.path = f"/proc/self/fd/{fd}"
        self.number = -1
        self.expected_until_s = 0.0

    @abstractmethod
    def told(self, mask: int, name: bytes) -> None:
        """The kernel has told of this name."""

    @abstractmethod
    def compare(self, *, is_first: bool) -> None:
        """Tell what is new.  Raises OSError."""


class _File(_Watched):
    def __init__(self, fd: int, believed: FileStatus) -> None:
        """`believed`: what the guest's kernel takes for the file's status, which it may not have asked for again."""
        super().__init__(fd)
        self._believed = believed
        self._known: tuple[tuple[int, ...], tuple[int, ...]] | None = None

    def told(self, mask: int, name: bytes) -> None:
        """Changes nothing: of a file the guest may hear twice, so that it misses none."""

    def compare(self, *, is_first: bool) -> None:
        status = os.stat(self.fd)
        contents = status.st_size, status.st_mtime_ns
        others = status.st_mode, status.st_uid, status.st_gid, status.st_nlink
        before, self._known = self._known, (contents, others)
        if before is None and not is_first and (self._believed.st_size, self._believed.st_mtime_ns) == contents:
            return
        if before is None or before[0] != contents:
            syscalls.utimens(self.path, _KEEP, _ANY_TIME)
        if before is not None and before[1] != others:
            syscalls.utimens(self.path, _ANY_TIME, _ANY_TIME)


class _Name(NamedTuple):
    """What a name leads to: type, and inode number, 0 when that is not known yet."""

    kind: int
    inode: int


class _Directory(_Watched):
    def __init__(self, fd: int) -> None:
        super().__init__(fd)
        self._names = self._list()
        self._changed_ns = 0

    def told(self, mask: int, name: bytes) -> None:
        if mask & _MOVED_TO:
            self._names[name] = _Name(stat.S_IFREG, 0)  # perhaps over another
        elif mask & _CREATE:
            self._names.setdefault(name, _Name(stat.S_IFREG, 0))
        elif mask & (_DELETE | _MOVED_FROM):
            self._names.pop(name, None)

    def compare(self, *, is_first: bool) -> None:
        changed_ns = os.stat(self.fd).st_mtime_ns
        if changed_ns == self._changed_ns:
            return
        present = self._list()
        for name in set(self._names) - set(present):
            self._gone(name, self._names.pop(name).kind)
        for name, found in present.items():
            before, self._names[name] = self._names.get(name), found
            if before is not None and before.inode in (found.inode, 0):
                continue
            try:
                self._made(name, found.kind)
            except FileExistsError:  # the guest has found it by itself, or knew the file that was there before
                if before is not None:
                    syscalls.utimens(f"{self.path}/{os.fsdecode(name)}", _ANY_TIME, _ANY_TIME)
        self._changed_ns = changed_ns

    def _list(self) -> dict[bytes, _Name]:
        fd = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            with os.scandir(fd) as entries:
                return {os.fsencode(entry.name): _Name(_type_of(entry), entry.inode()) for entry in entries}
        finally:
            os.close(fd)

    def _made(self, name: bytes, kind: int) -> None:
        if kind == stat.S_IFDIR:
            os.mkdir(name, dir_fd=self.fd)
        elif kind == stat.S_IFLNK:
            os.symlink(b".", name, dir_fd=self.fd)
        else:
            os.mknod(name, kind | 0o600, dir_fd=self.fd)

    def _gone(self, name: bytes, kind: int) -> None:
        syscalls.set_fs_ids(TELLER, TELLER if kind == stat.S_IFDIR else 0)
        (os.rmdir if kind == stat.S_IFDIR else os.unlink)(name, dir_fd=self.fd)


def _type_of(entry: os.DirEntry[str]) -> int:
    if entry.is_dir(follow_symlinks=False):
        return stat.S_IFDIR
    return stat.S_IFLNK if entry.is_symlink() else stat.S_IFREG
