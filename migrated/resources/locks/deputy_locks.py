"""Has the deputies of a job carry out a file server's requests about locks.

migrated.mfs.server.locks describes the protocol.
"""

import errno
import os
from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from migrated.core.errors import ProcessGone
from migrated.core.file_locks import (
    FLOCK,
    NONE,
    POSIX,
    FileLock,
    LockOperation,
    LockReply,
    LockRequest,
)
from migrated.core.recall import Cause
from migrated.deputy.file_locks import change_lock, conflicting_lock, read_file_locks
from migrated.deputy.remote_calls import close_descriptors
from migrated.linux.clock import now
from migrated.probe.other_holders import identity
from migrated.ptrace.fd_state import is_same_open_file
from migrated.resources.interface.home import Home, Session
from migrated.resources.locks.lock_descriptors import LockDescriptors
from migrated.wire.recall_messages import RecallWanted


class DeputyLocks:
    """The locks of the deputies, while the body runs at `session`."""

    def __init__(self, home: Home, session: Session, descriptors: LockDescriptors) -> None:
        self._home, self._session, self._descriptors = home, session, descriptors
        self._has_recalled = False

    def answer(self, request: LockRequest) -> LockReply:
        """Carry out any request but HELD.  Raises OSError, ProcessGone."""
        number, wanted, deputies = request.number, request.lock, self._home.deputies
        file = request.device, request.inode
        if request.asked is LockOperation.SHARED:
            holders = _open_file(deputies, request)
            return LockReply(number, lock=replace(wanted, pid=holders[0][0], fd=holders[0][1]) if holders else None)
        if request.asked is LockOperation.PROVIDED:
            provided = self._descriptors.number_of(wanted.pid, file)
            return LockReply(number, lock=None if provided is None else replace(wanted, fd=provided))
        self._home.mark_effect()
        if request.asked is LockOperation.CLOSED:
            for pid, fd in _open_file(deputies, request, (wanted.pid, wanted.fd)):
                close_descriptors(pid, deputies[pid], [fd])
            return LockReply(number, left=False)
        if wanted.pid not in deputies:
            raise ProcessGone(wanted.pid)
        if request.asked is LockOperation.TEST:
            return LockReply(number, lock=conflicting_lock(deputies[wanted.pid], wanted))
        try:
            change_lock(deputies[wanted.pid], wanted)
        except OSError as error:
            if error.errno == errno.EAGAIN and request.waits and wanted.kind == POSIX:
                self._recall_if_it_may_deadlock(wanted.pid)
            raise
        if not (left := wanted.kind == FLOCK or wanted.type != NONE or any(locks_on(wanted.pid, request))):
            self._descriptors.release(wanted.pid, file)
        return LockReply(number, left=left)

    def _recall_if_it_may_deadlock(self, pid: int) -> None:
        """The file server waits for a lock by trying again, so the kernel cannot report EDEADLK."""
        if not self._has_recalled and any(lock.kind == POSIX for lock in read_file_locks(pid)):
            self._has_recalled = True
            wanted = RecallWanted(Cause.PRECAUTION, pid, name="wait for a record lock while it held another")
            self._home.recalls.put_nowait((self._session.link, wanted, now()))


def _is_file(pid: int, fd: int, request: LockRequest) -> bool:
    return identity(f"/proc/{pid}/fd/{fd}") == (request.device, request.inode)


def locks_on(pid: int, request: LockRequest) -> Iterator[FileLock]:
    """The locks that a process holds on the request's file."""
    return (lock for lock in read_file_locks(pid) if _is_file(pid, lock.fd, request))


def _open_file(pids: Iterable[int], request: LockRequest, like: tuple[int, int] | None = None) -> list[tuple[int, int]]:
    """PID and number of all descriptors that share one open file description of the request's file.

    That is the description of `like`.  Without `like`, the result is empty unless there is only one.
    """
    numbers = {pid: sorted(map(int, os.listdir(f"/proc/{pid}/fd"))) for pid in pids if os.path.exists(f"/proc/{pid}")}
    holders = [(pid, fd) for pid, fds in numbers.items() for fd in fds if _is_file(pid, fd, request)]
    if not holders:
        return []
    same = [one for one in holders if is_same_open_file(like or holders[0], one)]
    return same if like is not None or len(same) == len(holders) else []
