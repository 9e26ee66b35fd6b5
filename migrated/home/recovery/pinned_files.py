"""Keeps a recovery point on the very files that the job was using, although a restore opens and maps them by path.

The point holds a descriptor of each.  A file that has been renamed since is restored under its new name.  One that has
been removed or replaced gets the name of a deleted file, which a restore accepts only if the deputy still has it.

On a network file system a descriptor would keep a removed file in its directory, so a file there must be unchanged.
"""

import contextlib
import os
import resource
import stat
from collections.abc import Sequence

from msgspec.structs import replace

from migrated.core.deleted_suffix import DELETED
from migrated.core.reasons.returning import WhyNotBack
from migrated.inplace.fd_diff import SEEKABLE_KINDS
from migrated.linux.disks.file_systems import file_system_of
from migrated.mfs.protocol.inherited_paths import inherited_number
from migrated.mfs.protocol.inode import Key
from migrated.ptrace.process_state import BodyState
from migrated.resources.interface.errors import NotInPlace

_Version = tuple[int, int, int]


class PinnedFiles:
    """The open files, mapped files, programs and working directories of the stopped tree of `pid`.

    The constructor raises NotInPlace if a path does not lead to the tree's file at home.
    """

    def __init__(self, pid: int, states: Sequence[BodyState]) -> None:
        self._pid = pid
        self._fds: dict[str, int] = {}
        self._versions: dict[str, _Version] = {}
        self.keys: set[Key] = set()
        """The device and inode of each file."""
        self._most_fds = resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 4
        try:
            for path, inode in {use for state in states for use in _uses(state)}:
                self._pin(path, inode)
        except BaseException:
            self.close()
            raise

    def follow(self, states: Sequence[BodyState]) -> None:
        """Change the paths in `states` to those that the files have now.  Raises OSError."""
        root = os.readlink(f"/proc/{self._pid}/root").rstrip("/")
        names = {path: os.readlink(f"/proc/self/fd/{fd}").removeprefix(root) or "/" for path, fd in self._fds.items()}
        names |= {path: path if self._is_unchanged(path) else path + DELETED for path in self._versions}
        for state in states:
            state.mappings = [replace(one, name=names.get(one.name, one.name)) for one in state.mappings]
            state.cwd = names.get(state.cwd, state.cwd)
            program = state.program
            program.path = names.get(program.path, program.path)
            program.versions = {names.get(path, path): version for path, version in program.versions.items()}
            for file in state.files:
                file.is_served = file.link in names
                file.link = names.get(file.link, file.link)

    def close(self) -> None:
        """Idempotent."""
        while self._fds:
            os.close(self._fds.popitem()[1])

    def _pin(self, path: str, inode: int) -> None:
        try:
            if path not in self._fds:
                self._fds[path] = os.open(f"/proc/{self._pid}/root{path}", os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC)
            status = os.fstat(self._fds[path])
            self.keys.add((status.st_dev, status.st_ino))
            if len(self._fds) > self._most_fds or not file_system_of(self._fds[path]).is_watched:
                self._versions[path] = _version(status)
                os.close(self._fds.pop(path))
        except OSError as error:
            raise NotInPlace(self._pid, [WhyNotBack.MISSING_FILE(path=path, error=str(error.strerror))]) from None
        if inode not in (0, status.st_ino):
            raise NotInPlace(self._pid, [WhyNotBack.OTHER_FILE(path=path)])

    def _is_unchanged(self, path: str) -> bool:
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            return _version(os.lstat(f"/proc/{self._pid}/root{path}")) == self._versions[path]
        return False


def _version(status: os.stat_result) -> _Version:
    return status.st_dev, status.st_ino, 0 if stat.S_ISDIR(status.st_mode) else status.st_ctime_ns


def _uses(state: BodyState) -> list[tuple[str, int]]:
    """The path and inode number of each file that has a name at home; 0 if the number is not known."""
    uses = [(state.cwd, 0), *((one.name, one.inode) for one in state.mappings if one.is_file)]
    uses += [(file.link, file.inode) for file in state.files if file.kind in SEEKABLE_KINDS]
    uses = [(path, inode) for path, inode in uses if inherited_number(path) is None]  # the deputy has those itself
    return [(path, inode) for path, inode in uses if not path.endswith(DELETED)]
