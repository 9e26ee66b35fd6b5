"""The old contents of overwritten files, in blocks of a nameless file that only root could open."""

from __future__ import annotations

import contextlib
import os
from typing import Final, NamedTuple

from migrated.core.reasons.undoing import CannotUndo, NotUndone
from migrated.linux import fs_syscalls
from migrated.mfs.server.write_credits import has_room

BLOCK_BYTES: Final = 64 << 10
BLOCKS_MAX: Final = 4096
_PUNCH_HOLE: Final = 0x3  # with FALLOC_FL_KEEP_SIZE


class SavedBlock(NamedTuple):
    """Where a block is in the store, and its length."""

    number: int
    size_bytes: int


class BlockStore:
    """The blocks of all jobs of one server.  `fd` is -1 if the file could not be created."""

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self._free = list(reversed(range(BLOCKS_MAX)))

    def check_room(self, count: int = 0) -> None:
        """Raises CannotUndo unless `count` more blocks fit, and the disk keeps enough room for the jobs' own files."""
        if count > len(self._free):
            raise CannotUndo(NotUndone.UNDO_TOO_LARGE)
        if self._fd < 0 or not has_room(self._fd):
            raise CannotUndo(NotUndone.UNDO_DISK_FULL)

    def save(self, data: bytes) -> SavedBlock:
        """Store at most BLOCK_BYTES, after `check_room`.  Raises CannotUndo, OSError."""
        if os.pwrite(self._fd, data, self._free[-1] * BLOCK_BYTES) < len(data):
            raise CannotUndo(NotUndone.UNDO_DISK_FULL)
        return SavedBlock(self._free.pop(), len(data))

    def load(self, block: SavedBlock) -> bytes:
        """Raises OSError."""
        return os.pread(self._fd, block.size_bytes, block.number * BLOCK_BYTES)

    def drop(self, block: SavedBlock) -> None:
        """Free a block."""
        self._free.append(block.number)
        with contextlib.suppress(OSError):  # it then takes room until it is used again, or the server ends
            fs_syscalls.fallocate(self._fd, _PUNCH_HOLE, block.number * BLOCK_BYTES, BLOCK_BYTES)
