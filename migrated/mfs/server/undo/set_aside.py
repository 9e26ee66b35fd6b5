"""Saves what a rollback is about to take away, under its full path in a directory of its own.

The file server does this with the user's rights.  The working directory must be /proc/self/fd.
"""

import contextlib
import os
import shutil
import stat
from collections.abc import Sequence
from typing import Final, NamedTuple

from migrated.core.reasons.undoing import CannotUndo, NotUndone
from migrated.core.recovery.terms import SET_ASIDE_BYTES_MAX
from migrated.mfs.server.undo.copies import copy_bytes

_TAIL: Final = b".from-byte-%d"


class TakenAway(NamedTuple):
    """The file of the O_PATH descriptor `fd`, which is at `path`, from the byte `start` on."""

    path: bytes
    fd: int
    start: int = 0


def set_aside(files: Sequence[TakenAway], directory_fd: int) -> None:
    """Copy the files, and sync the copies.  A directory must come before its files.  Raises CannotUndo, OSError."""
    if sum(os.stat(file.fd).st_size - file.start for file in files) > SET_ASIDE_BYTES_MAX:
        raise CannotUndo(NotUndone.UNDO_NO_ROOM)
    directories = {b"%d" % directory_fd}
    try:
        for file in files:
            target = b"%d/%b%b" % (directory_fd, file.path.lstrip(b"/"), _TAIL % file.start if file.start else b"")
            _make_directory(os.path.dirname(target), directories)
            _copy(file, target, directories)
    except CannotUndo as error:
        raise CannotUndo(NotUndone.UNDO_NO_ROOM) if error.why is NotUndone.UNDO_DISK_FULL else error from None
    for path in directories:
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(os.close, fd := os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC))
            os.fsync(fd)


def _make_directory(path: bytes, made: set[bytes]) -> None:
    if path not in made:
        _make_directory(os.path.dirname(path), made)
        os.mkdir(path)
        os.chmod(path, stat.S_IRWXU)
        made.add(path)


def _copy(file: TakenAway, target: bytes, directories: set[bytes]) -> None:
    status = os.stat(file.fd)
    if stat.S_ISDIR(status.st_mode):
        _make_directory(target, directories)
        os.chmod(target, stat.S_IMODE(status.st_mode) | stat.S_IRWXU)
    elif stat.S_ISLNK(status.st_mode):
        os.symlink(os.readlink(b"", dir_fd=file.fd), target)
    else:
        with open(target, "xb", buffering=0) as copy:
            copy_bytes(file.fd, copy.fileno(), file.start, status.st_size)
            with contextlib.suppress(PermissionError):  # it then belongs to the job's user, as the directory does
                os.chown(copy.fileno(), status.st_uid, status.st_gid)
            shutil.copystat(str(file.fd), str(copy.fileno()))
            os.fsync(copy.fileno())
