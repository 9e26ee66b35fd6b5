"""Keeps at home the deleted files of which a tree has taken read-only copies to its host.

Most are libraries that an upgrade has replaced.  The path of such a copy has the inode number of its original
(migrated.images.ghost_files), so a process that is restored in place gets the original back.
"""

import contextlib
import os
from collections.abc import Container, Iterable, Sequence

from msgspec.structs import replace

from migrated.core.deleted_suffix import DELETED
from migrated.images.ghost_files import original_inode
from migrated.mfs.server.open_fd_access import Use
from migrated.ptrace.process_state import BodyState


class Originals:
    """The originals of one tree.  Call `close` when it is at home or has ended."""

    def __init__(self) -> None:
        self._kept: dict[tuple[int, str], tuple[str, int]] = {}
        """Inode number and last part of the path -> the path, and a descriptor with O_PATH."""

    def keep(self, in_use: Iterable[Use], copied: Container[int]) -> None:
        """Keep those files that the tree may read, and whose inode numbers are in `copied`."""
        for use in in_use:
            if use.path.endswith(DELETED) and not use.path.startswith("/dev/") and use.access != os.O_WRONLY:
                with contextlib.suppress(FileNotFoundError):  # closed just now
                    key = os.stat(use.link).st_ino, os.path.basename(use.path)
                    if key[0] in copied and key not in self._kept:
                        self._kept[key] = use.path, os.open(use.link, os.O_PATH | os.O_CLOEXEC)

    @property
    def uses(self) -> list[Use]:
        """The originals, as files that the tree may read."""
        return [Use(path, f"/proc/self/fd/{fd}", os.O_RDONLY) for path, fd in self._kept.values()]

    def replace_copies(self, states: Sequence[BodyState]) -> None:
        """Give the copies in `states` the paths and inode numbers of their originals."""
        for state in states if self._kept else ():
            for at, one in enumerate(state.mappings):
                if found := self._original_of(one.name):
                    state.mappings[at] = replace(one, name=found[0], inode=found[1])
            for file in state.files:
                file.link, file.inode = self._original_of(file.link) or (file.link, file.inode)

    def _original_of(self, path: str) -> tuple[str, int] | None:
        kept = self._kept.get((inode := original_inode(path), os.path.basename(path)))
        return None if kept is None else (kept[0], inode)

    def close(self) -> None:
        """Idempotent."""
        while self._kept:
            os.close(self._kept.popitem()[1][1])
