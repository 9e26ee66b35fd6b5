"""Copies between files for a rollback.  The working directory must be /proc/self/fd."""

import contextlib
import errno
import fcntl
import os
import struct
from collections.abc import Iterator
from typing import Final

from migrated.core.reasons.undoing import CannotUndo, NotUndone
from migrated.linux.disks.file_systems import ROOM_BYTES, room_bytes

_GET_FLAGS, _SET_FLAGS = 0x80086601, 0x40086602
_FLAGS: Final = struct.Struct("=I4x")
_CHOSEN_FLAGS: Final = 0x0280C4FF
"""Those of ioctl_iflags(2) that a user sets.  The others say how the file system has stored the file."""


def copy_bytes(path_fd: int, target: int, start: int, end: int) -> None:
    """Write these bytes of the file `path_fd` to the open file `target`.  Raises CannotUndo, OSError."""
    if start < end and room_bytes(target) < end - start + ROOM_BYTES:
        raise CannotUndo(NotUndone.UNDO_DISK_FULL)
    with opened(path_fd, os.O_RDONLY | os.O_NOATIME * (os.geteuid() in (0, os.stat(path_fd).st_uid))) as source:
        while start < end:
            if not (count := os.sendfile(target, source, start, end - start)):  # it has just been truncated
                raise CannotUndo(NotUndone.UNDO_USED_BY_OTHERS)
            start += count


def match_attributes(path_fd: int, copy: int) -> None:
    """Give the open file `copy` the extended attributes and flags of the file `path_fd`.  Raises CannotUndo, OSError.

    It has got others from its directory, such as a default access control list.
    """
    try:
        wanted, found = _attributes(str(path_fd)), _attributes(str(copy))
        for name in found.keys() - wanted.keys():
            os.removexattr(copy, name)
        for name, value in wanted.items() - found.items():
            os.setxattr(copy, name, value)
        with opened(path_fd, os.O_RDONLY) as source:
            flags, has = _flags(source), _flags(copy)
        if (flags ^ has) & _CHOSEN_FLAGS:
            fcntl.ioctl(copy, _SET_FLAGS, _FLAGS.pack(has & ~_CHOSEN_FLAGS | flags & _CHOSEN_FLAGS))
    except PermissionError:
        raise CannotUndo(NotUndone.UNDO_UNSUPPORTED) from None
    if _attributes(str(copy)) != wanted or (flags ^ _flags(copy)) & _CHOSEN_FLAGS:
        raise CannotUndo(NotUndone.UNDO_UNSUPPORTED)


def _attributes(path: str) -> dict[str, bytes]:
    return {name: os.getxattr(path, name) for name in os.listxattr(path)}


def _flags(fd: int) -> int:
    try:
        return int(_FLAGS.unpack(fcntl.ioctl(fd, _GET_FLAGS, bytes(_FLAGS.size)))[0])
    except OSError as error:
        if error.errno not in (errno.ENOTTY, errno.EOPNOTSUPP):
            raise
        return 0


@contextlib.contextmanager
def opened(path_fd: int, flags: int) -> Iterator[int]:
    """Open the file of an O_PATH descriptor.  Raises OSError."""
    fd = os.open(str(path_fd), flags | os.O_NONBLOCK | os.O_CLOEXEC, 0o600)
    try:
        yield fd
    finally:
        os.close(fd)
