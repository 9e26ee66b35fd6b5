"""Hands over the file locks that a body took while away to their next holder.

While the body is away, open file descriptions in its file server hold them (`migrated.mfs.server.locks`).  A
description keeps its locks as long as any descriptor refers to it, so duplicates bridge the gap between two holders.
Only a record lock that the process must own again has to be retaken, which `take_over` does without a gap.
"""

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
from omprotocol import linux_calls

_MIDDLE: Final = 1 << 62
"""An offset beyond the data of any file.  Every lock that extends to the end of a file covers it."""
_TIMEOUT_S, _PAUSE_S = 5.0, 0.001


class TakenLock(NamedTuple):
    """A file lock that the body took while away.

    `lock` has the body's PID and descriptor.  `fd`: our duplicate of the file server's descriptor that holds the lock.
    """

    lock: FileLock
    fd: int
    device: int
    inode: int

    @property
    def fits_process(self) -> bool:
        """Whether the process can take over the lock while other users of the file run; see `take_over`."""
        return self.lock.kind == FLOCK or self.lock.type == READ or self.lock.end == TO_THE_END


def copy_taken_locks(
    server: int, holders: Mapping[int, int], opened: Mapping[int, Sequence[DumpedFile]]
) -> list[TakenLock] | None:
    """Duplicate the lock-holding descriptors `holders` (number -> PID in the tree) of the file server `server`.

    `opened`: the open files of each process of the body, which must not be running.  The caller closes the duplicates.
    Returns None, and leaves nothing open, if a lock cannot be matched to exactly one open file of the body.
    """
    taken: list[TakenLock] = []
    pidfd = linux_calls.pidfd_open(server)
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
    """Close our duplicates.  Each lock is released unless another process has its description open."""
    for one in taken:
        os.close(one.fd)


def _descriptor_of(
    held: FileLock, pid: int, opened: Mapping[int, Sequence[DumpedFile]], path: str, inode: int
) -> tuple[int, int] | None:
    """The PID and descriptor through which the body holds this lock; None if that is unknown or ambiguous."""
    owners = [pid, *opened] if held.kind == FLOCK else [pid]
    for owner in owners if held.kind == FLOCK else ():
        if named := [one.fd for one in opened.get(owner, ()) if one.flock_fd == held.fd]:
            return owner, named[0]
    for owner in owners:
        files = [one for one in opened.get(owner, ()) if (one.inode == inode if one.inode else one.path == path)]
        files = [one for one in files if not (held.kind == FLOCK and one.has_no_flock)]
        if held.kind == FLOCK and len({one.description for one in files}) > 1:
            return None
        wanted = os.O_RDONLY if held.type == READ else os.O_WRONLY
        for one in files:
            if held.kind == FLOCK or one.flags & os.O_ACCMODE in (wanted, os.O_RDWR):
                return owner, one.fd
    return None


def take_over(tracee: Tracee, scratch: int, taken: TakenLock) -> None:
    """Transfer a record lock from the description `taken.fd` to the stopped process.

    A read lock is briefly held by both.  A write lock that extends to the end of the file is transferred in two parts,
    and a competitor for the same range needs both.  Any other is free for a moment, so it needs `competitors_stopped`.
    Raises OSError; call `take_back` then.
    """
    lock = taken.lock
    if lock.type == READ:
        set_lock(tracee, scratch, lock)
        fcntl.fcntl(taken.fd, OFD_SETLK, to_kernel(NONE, lock.start, lock.end))  # or the process could not upgrade it
        return
    is_split = lock.start < _MIDDLE <= lock.end
    for start, end in ((_MIDDLE, lock.end), (lock.start, _MIDDLE - 1)) if is_split else ((lock.start, lock.end),):
        fcntl.fcntl(taken.fd, OFD_SETLK, to_kernel(NONE, start, end))
        set_lock(tracee, scratch, replace(lock, start=start, end=end))


def take_back(tracee: Tracee, scratch: int, taken: TakenLock) -> None:
    """Undo a complete or partial `take_over`.  Blocks for a few seconds at most; raises OSError if the lock is lost."""
    lock = taken.lock
    if lock.type == READ:
        fcntl.fcntl(taken.fd, OFD_SETLK, to_kernel(READ, lock.start, lock.end))
    with contextlib.suppress(OSError):
        set_lock(tracee, scratch, replace(lock, type=NONE))
    deadline = time.monotonic() + _TIMEOUT_S
    while True:
        try:
            fcntl.fcntl(taken.fd, OFD_SETLK, to_kernel(lock.type, lock.start, lock.end))
            return
        except OSError as error:
            if error.errno not in (errno.EAGAIN, errno.EACCES) or time.monotonic() > deadline:
                raise
        time.sleep(_PAUSE_S)
