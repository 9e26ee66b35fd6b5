"""Describes the named files that a job has open or mapped, and stores those that a restart may have to put back.

Runs with the user's rights.  Errors are MosixError, with a clause as the message, and OSError.
"""

import contextlib
import os
import stat
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final, Literal, NamedTuple

from migrated.checkpoint.file import frames
from migrated.checkpoint.file.contents import KERNEL_FILES, digest_of, is_temporary
from migrated.checkpoint.file.frames import PLACE, FrameWriter
from migrated.checkpoint.file.records import FILES_MAX, SavedFile, SavedJob
from migrated.checkpoint.saving.copy_rules import CopyRules
from migrated.core.deleted_suffix import DELETED
from migrated.inplace.sparse_file import data_in
from omprotocol.errors import MosixError

_Role = Literal["read", "mapped", "appended", "written"]
_ROLES: Final = "read", "mapped", "appended", "written"
"""A later role takes precedence."""
_ALWAYS_COPIED_BYTES: Final = 1 << 20
_SMALL_BYTES: Final = 64 << 20
"""Up to this size, input has a digest, and logs of >> and mapped data are stored, though rarely needed."""
_OPEN_MAX: Final = 512


class _Use(NamedTuple):
    """`is_same`: whether a file that is found under the name is the one in use."""

    path: str
    role: _Role
    is_same: Callable[[os.stat_result], bool]
    is_code: bool = False
    is_standard_output: bool = False


class _UsedFile:
    """A file with all its uses by the job.  `fd` is open for reading."""

    def __init__(self, fd: int, uses: list[_Use]) -> None:
        self.fd, self.status, self.path, self._uses = fd, os.fstat(fd), uses[0].path, uses
        self.role: _Role = max((use.role for use in uses), key=_ROLES.index)

    @property
    def is_replaced(self) -> bool:
        return not all(use.is_same(self.status) for use in self._uses)

    @property
    def is_always_copied(self) -> bool:
        return self.status.st_size <= _ALWAYS_COPIED_BYTES or any(use.is_code for use in self._uses)

    @property
    def risk(self) -> str:
        """The event after which a restart needs a copy; "" for input, and for output that only grows."""
        if any(use.role == "written" and not use.is_standard_output for use in self._uses):
            return "the job has changed it in place"
        return "a reboot has removed it" if is_temporary(self.path) else ""

    @property
    def is_redirected(self) -> bool:
        """Whether the job was started as with >log.  A shell would empty the file if the restart repeats that."""
        return any(use.role == "written" and use.is_standard_output for use in self._uses)

    @property
    def is_worth_storing(self) -> bool:
        is_small = self.is_always_copied or self.status.st_size <= _SMALL_BYTES
        return bool(self.risk) or self.is_redirected or (is_small and self.role != "read")

    def warning(self, why_no_copy: str) -> str:
        return f"{self.path} is not stored, so a restart is refused once {self.risk}: {why_no_copy}"


class NamedFiles:
    """Adds the files of one save to `out`.  The caller must call `close`.

    `add_reflinked` takes the number of a copy and a descriptor, and adds that file without copying its blocks.
    """

    def __init__(self, rules: CopyRules, out: FrameWriter, add_reflinked: Callable[[int, int], None]) -> None:
        self._rules, self._out, self._add_reflinked = rules, out, add_reflinked
        self._files: list[SavedFile] = []
        self._later: list[Callable[[], None]] = []
        self._held = contextlib.ExitStack()
        self.unprotected: list[str] = []
        """A clause for each file that a restart may need, and that is too large to be stored."""
        self.notices: list[str] = []

    def add_while_frozen(self, job: SavedJob) -> None:
        """Add what the job could change.  Reflinks, programs and libraries are only opened."""
        for copy, uses in enumerate(_uses_by_file(job), len(job.nameless)):
            with contextlib.ExitStack() as opened:
                file = opened.enter_context(_opened(uses))
                if file.is_replaced:
                    raise MosixError("replaced", f"{file.path} has just been replaced")
                if not stat.S_ISREG(file.status.st_mode):  # a mapped device
                    continue
                clone = self._rules.reflink(file.fd) if file.is_worth_storing and not file.is_always_copied else None
                if clone is None:
                    add = partial(self._add_by_copying, file, copy)
                else:
                    opened.close()
                    add = partial(self._add_clone, file, copy, opened.enter_context(clone).fileno())
                if (clone is not None or file.role == "mapped") and len(self._later) < _OPEN_MAX:
                    self._later.append(add)
                    self._held.push(opened.pop_all())
                else:
                    add()

    def add_rest(self) -> list[SavedFile]:
        """Add the remaining files, and return the descriptions of all.  The job may be running again."""
        for add in self._later:
            add()
        return self._files

    def close(self) -> None:
        """Close the files and reflinks."""
        self._held.close()

    def _add_clone(self, file: _UsedFile, copy: int, clone: int) -> None:
        os.ftruncate(clone, file.status.st_size)  # another process may have appended to a log
        self._add_reflinked(copy, clone)
        self._describe(file, clone, copy)

    def _add_by_copying(self, file: _UsedFile, copy: int) -> None:
        why_not = "" if file.is_always_copied else self._rules.why_no_copy(file.status)
        if is_stored := file.is_worth_storing and not why_not:
            for offset, data in data_in(file.fd, 0, file.status.st_size):
                self._out.add(frames.DATA, PLACE.pack(copy, offset), data)
        elif file.risk:
            self.unprotected.append(file.warning(why_not))
        elif file.is_redirected:
            self.notices.append(f"{file.path} is too large to be stored, so a restart with >{file.path} would lose it.")
        self._describe(file, file.fd, copy if is_stored else None)
        if file.role == "mapped" and _version_of(file.status) != _version_of(os.fstat(file.fd)):
            raise MosixError("replaced", f"{file.path} has just been changed")

    def _describe(self, file: _UsedFile, contents: int, copy: int | None) -> None:
        size, mtime_ns = _version_of(file.status)
        digest = digest_of(contents, size) if size <= _SMALL_BYTES or file.role != "read" else b""
        self._files.append(SavedFile(file.path, file.role, size, mtime_ns, file.status.st_mode & 0o777, digest, copy))


def unprotected_files(job: SavedJob, rules: CopyRules) -> Iterator[str]:
    """What `NamedFiles.unprotected` would be after a save.  Reads no contents, and the job may be running."""
    for uses in _uses_by_file(job):
        with contextlib.suppress(FileNotFoundError), _opened(uses) as file:
            if file.risk and not file.is_always_copied and (why := rules.why_no_copy(file.status)):
                if (clone := rules.reflink(file.fd, _ALWAYS_COPIED_BYTES)) is None:
                    yield file.warning(why)
                else:
                    clone.close()


@contextlib.contextmanager
def _opened(uses: list[_Use]) -> Iterator[_UsedFile]:
    fd = os.open(uses[0].path, os.O_RDONLY | os.O_NONBLOCK)
    try:
        yield _UsedFile(fd, uses)
    finally:
        os.close(fd)


def _uses_by_file(job: SavedJob) -> list[list[_Use]]:
    uses: dict[str, list[_Use]] = {}
    for use in _uses(job):
        if not use.path.endswith(DELETED) and not use.path.startswith(KERNEL_FILES):
            uses.setdefault(use.path, []).append(use)
    if len(uses) > FILES_MAX:
        raise MosixError("too-large", f"it has more than {FILES_MAX} files")
    return list(uses.values())


def _uses(job: SavedJob) -> Iterator[_Use]:
    for state in job.states:
        for one in (one for one in state.mappings if one.is_file):
            may_write = one.is_shared and ("w" in one.flags or state.wishes.may_write(one.start))
            is_same = _has_version(state.program.versions.get(one.name))
            yield _Use(one.name, "written" if may_write else "mapped", is_same, is_code="x" in one.flags)
        outputs = {file.link for file in state.files if file.fd in (1, 2)}
        for file in (file for file in state.files if file.kind == "file"):
            access, is_same = file.flags & os.O_ACCMODE, _has_inode(file.inode)
            if access == os.O_RDONLY:
                yield _Use(file.link, "read", is_same)
            elif access == os.O_RDWR:
                yield _Use(file.link, "written", is_same)
            else:
                role: _Role = "appended" if file.flags & os.O_APPEND else "written"
                yield _Use(file.link, role, is_same, is_standard_output=file.link in outputs)


def _has_inode(inode: int) -> Callable[[os.stat_result], bool]:
    return lambda status: status.st_ino == inode


def _has_version(version: tuple[int, int] | None) -> Callable[[os.stat_result], bool]:
    return lambda status: version in (None, _version_of(status))


def _version_of(status: os.stat_result) -> tuple[int, int]:
    return status.st_size, status.st_mtime_ns
