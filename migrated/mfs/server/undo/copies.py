"""Copies between files for a rollback.  The working directory must be /proc/self/fd."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator

from migrated.core.reasons.undoing import CannotUndo, NotUndone
from migrated.mfs.server.write_credits import has_room


def copy_bytes(path_fd: int, target: int, start: int, end: int) -> None:
    """Write these bytes of the file `path_fd` to the open file `target`.  Raises CannotUndo, OSError."""
    if start < end and not has_room(target, end - start):
        raise CannotUndo(NotUndone.UNDO_DISK_FULL)
    with opened(path_fd, os.O_RDONLY | os.O_NOATIME * (os.geteuid() in (0, os.stat(path_fd).st_uid))) as source:
        while start < end:
            if not (count := os.sendfile(target, source, start, end - start)):  # it has just been truncated
                raise CannotUndo(NotUndone.UNDO_USED_BY_OTHERS)
            start += count


@contextlib.contextmanager
def opened(path_fd: int, flags: int) -> Iterator[int]:
    """Open the file of an O_PATH descriptor.  Raises OSError."""
    fd = os.open(str(path_fd), flags | os.O_NONBLOCK | os.O_CLOEXEC, 0o600)
    try:
        yield fd
    finally:
        os.close(fd)
