"""Creates the files that the job gets from its checkpoint: those without a name, and programs that have been replaced.

None of them gets a name that lasts.  The job opens them through the restarter's descriptors in /proc.
"""

import contextlib
import os
import re

from msgspec.structs import replace

from migrated.checkpoint.file.reader import CheckpointFile
from migrated.checkpoint.file.records import SavedFile
from migrated.core.deleted_suffix import DELETED
from migrated.probe.maps import SHARED_ANONYMOUS
from migrated.ptrace.fd_state import PATH_ONLY_FLAGS
from omprotocol import linux_calls

_MEMFD, _MEMFD_NAME_BYTES = "/memfd:", 249
_OF_TMPFILE = re.compile(r"#\d+")


class StandInFiles:
    """The caller must call `close`."""

    def __init__(self, checkpoint: CheckpointFile) -> None:
        self._checkpoint = checkpoint
        self._modes: dict[int, int] = {}

    def provide(self, outdated: list[SavedFile]) -> None:
        """Create the files, and point the job's states to them.  Raises OSError."""
        job = self._checkpoint.job
        opened = {file.link for state in job.states for file in state.files}
        opened |= {one.name for state in job.states for one in state.mappings if one.is_shared}
        nameless = {
            (one.name, one.inode): self._make(one.name, one.copy, one.size, one.mode, in_place=one.name in opened)
            for one in job.nameless
        }
        older = {
            one.path: self._make(one.path, one.copy, one.size, one.mode, in_place=False)
            for one in outdated
            if one.copy is not None
        }
        for state in job.states:
            state.mappings = [
                replace(one, name=nameless.get((one.name, one.inode)) or older.get(one.name, one.name))
                for one in state.mappings
            ]
            for file in state.files:
                if path := nameless.get((file.link, file.inode)) or older.get(file.link):
                    file.link, file.flags = path, file.flags & ~PATH_ONLY_FLAGS
            state.program.versions = {}  # the contents have been compared

    def close(self) -> None:
        """Give the files their modes, which might have kept the job from opening them, and close them."""
        while self._modes:
            fd, mode = self._modes.popitem()
            os.fchmod(fd, mode)
            os.close(fd)

    def _make(self, name: str, copy: int, size: int, mode: int, *, in_place: bool) -> str:
        name = name.removesuffix(DELETED)
        is_memory = name.startswith(_MEMFD) or name + DELETED == SHARED_ANONYMOUS
        fd = _deleted_at(name) if in_place and not is_memory else None
        if fd is None:
            fd = linux_calls.memfd_create(os.fsdecode(os.fsencode(name.removeprefix(_MEMFD))[-_MEMFD_NAME_BYTES:]))
        self._modes[fd] = mode
        self._checkpoint.unpack(copy, size, fd)
        return f"/proc/{os.getpid()}/fd/{fd}"


def _deleted_at(path: str) -> int | None:
    """A deleted file on the same file system, so that a large one takes no memory.  If possible, of the same name."""
    with contextlib.suppress(OSError):
        if not _OF_TMPFILE.fullmatch(os.path.basename(path)):  # the job may still give such a file a name
            fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o700)
            os.unlink(path)
            return fd
    with contextlib.suppress(OSError):
        return os.open(os.path.dirname(path), os.O_RDWR | os.O_TMPFILE, 0o700)
    return None
