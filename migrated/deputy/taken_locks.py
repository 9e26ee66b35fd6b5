"""Locks that a body has taken while away, on their way to its next place.

Until then descriptions of its file server hold them (`migrated.mfs.server.locks`).  A description keeps its locks as long as
anybody has it open, so copies of its descriptors bridge the gap between two holders.  Only a record lock that the
process is to have as itself again must be taken anew, which `take_over` does without letting others in.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import time
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from migrated.core.file_locks import FLOCK, NONE, OFD_SETLK, POSIX, READ, TO_THE_END, FileLock, to_kernel
from migrated.deputy.file_locks import read_file_locks, set_lock
from migrated.images.open_files import DumpedFile
from migrated.linux.syscalls import pidfd_getfd
from migrated.ptrace.tracee import Tracee

_MIDDLE: Final = 1 << 62
"""No file has bytes behind it, and every lock to the end of a file reaches over it."""
_PATIENCE_S, _PAUSE_S = 5.0, 0.001


class TakenLock(NamedTuple):
    """`lock`: with PID and descriptor of the body; `fd`: our copy of the descriptor that holds it at home."""

    lock: FileLock
    fd: int
    device: int
    inode: int

    @property
    def fits_process(self) -> bool:
        """Whether the process can have it as itself, at home: see take_over."""
        return self.lock.kind == FLOCK or self.lock.type == READ or self.lock.end == TO_THE_END


def copy_taken_locks(
    server: int, holders: Mapping[int, int], opened: Mapping[int, Sequence[DumpedFile]]
) -> list[TakenLock] | None:
    """The locks held by the descriptors `holders` (number -> PID in the family) of the file server `server`.

    `opened`: what each process of the body has open.  The body must not run.  None, with nothing open, when one of the
    locks is of an open file that is not to be told from others.  The caller closes the descriptors.
    """
    taken: list[TakenLock] = []
    pidfd = os.pidfd_open(server)
    try:
        for held in read_file_locks(server):
            if held.fd in holders:
                status = os.stat(f"/proc/{server}/fd/{held.fd}")
                path = os.readlink(f"/proc/{server}/fd/{held.fd}")
                found = _descriptor_of(held, holders[held.fd], opened, path, status.st_ino)
                if found is None:
                    close_taken_locks(taken)
                    return None
                kind = FLOCK if held.kind == FLOCK else POSIX
                lock = FileLock(*found, kind, held.type, held.start, held.end)
                taken.append(TakenLock(lock, pidfd_getfd(pidfd, held.fd), status.st_dev, status.st_ino))
    except BaseException:
        close_taken_locks(taken)
        raise
    finally:
        os.close(pidfd)
    return taken


def close_taken_locks(taken: Iterable[TakenLock]) -> None:
    """Whoever else has the descriptions holds the locks now, or nobody."""
    for one in taken:
        os.close(one.fd)


def _descriptor_of(
    held: FileLock, pid: int, opened: Mapping[int, Sequence[DumpedFile]], path: str, inode: int
) -> tuple[int, int] | None:
    """PID and number of a descriptor by which the body has this lock."""
    families = [pid, *opened] if held.kind == FLOCK else [pid]
    for owner in families:
        files = [one for one in opened.get(owner, ()) if (one.inode == inode if one.inode else one.path == path)]
        if held.kind == FLOCK and len({one.description for one in files}) > 1:
            return None
        wanted = os.O_RDONLY if held.type == READ else os.O_WRONLY
        for one in files:
            if held.kind == FLOCK or one.flags & os.O_ACCMODE in (wanted, os.O_RDWR):
                return owner, one.fd
    return None


def take_over(tracee: Tracee, scratch: int, taken: TakenLock) -> None:
    """Have the stopped process itself take a record lock, in the place of the description behind `taken.fd`.

    Nobody gets between: a lock to read is held by both for a moment; one to write, which must reach to the end of the
    file, changes hands in two parts, and whoever wants the same needs both.  Raises OSError; take_back() then.
    """
    lock = taken.lock
    if lock.type == READ:
        set_lock(tracee, scratch, lock)
        return
    for start, end in ((_MIDDLE, lock.end), (lock.start, _MIDDLE - 1)):
        fcntl.fcntl(taken.fd, OFD_SETLK, to_kernel(NONE, start, end))
        set_lock(tracee, scratch, replace(lock, start=start, end=end))


def take_back(tracee: Tracee, scratch: int, taken: TakenLock) -> None:
    """Undo take_over, also half of it.  Blocks for seconds at most; raises OSError when the lock is lost."""
    lock = taken.lock
    with contextlib.suppress(OSError):
        set_lock(tracee, scratch, replace(lock, type=NONE))
    deadline = time.monotonic() + _PATIENCE_S
    while True:
        try:
            fcntl.fcntl(taken.fd, OFD_SETLK, to_kernel(lock.type, lock.start, lock.end))
            return
        except OSError as error:
            if error.errno not in (errno.EAGAIN, errno.EACCES) or time.monotonic() > deadline:
                raise
        time.sleep(_PAUSE_S)
