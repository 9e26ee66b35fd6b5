"""Serves a file server's requests about the locks that the deputies hold, for one session with a host.

migrated.mfs.server.locks describes the protocol.  What a request may do depends on the phase of the move:

    ARRIVING   The copy is being restored.  It may take only locks that the original holds, and its changes have no
               effect, so that an aborted move leaves everything as it was.
    HELD_UP    The copy has been started, but the original is not a deputy yet.  Requests are queued.
    RUNNING    Requests act on the process's locks.
    OVER       The process has moved on.  Locks that this copy releases by exiting stay held at home.

`take_from` and `bring` hand over the locks that the body took on its previous host.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
import errno
import os
import socket
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence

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
    pack,
    unpack_lock_request,
)
from migrated.core.recall import Cause
from migrated.deputy.file_locks import change_lock, conflicting_lock, read_file_locks
from migrated.deputy.remote_calls import close_descriptors
from migrated.deputy.taken_locks import TakenLock, close_taken_locks, copy_taken_locks
from migrated.images.open_files import DumpedFile
from migrated.linux.cached_stat import stat_cached
from migrated.linux.clock import now
from migrated.mfs.protocol.lock_shared_page import SharedLockPage
from migrated.mfs.server.locks import Locks
from migrated.ptrace.fd_state import is_same_open_file
from migrated.resources.interface.home import Home, Session
from migrated.resources.locks.lock_descriptors import LockDescriptors
from migrated.wire.recall_messages import RecallWanted

_BYTES = 4096
_POLL_S = 0.01


class Phase(enum.Enum):
    """The phase of a session; see the module's docstring."""

    ARRIVING = enum.auto()
    HELD_UP = enum.auto()
    RUNNING = enum.auto()
    OVER = enum.auto()


class SessionLocks:
    """The lock service for one session that has a file server.  Needs a running event loop."""

    def __init__(self, home: Home, session: Session, descriptors: LockDescriptors) -> None:
        self._home, self._session, self._descriptors = home, session, descriptors
        self._has_recalled = False
        self.phase = Phase.ARRIVING
        self._shared_page = SharedLockPage()
        self._shared_page.arriving = True
        self._socket, self.server_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._queued: list[LockRequest] = []
        self._found: list[FileLock] = []
        self._offered: list[TakenLock] = []
        asyncio.get_running_loop().add_reader(self._socket.fileno(), self._read)

    def for_server(self) -> Locks:
        """The file server's end.  Call it in that process, before it enters its own mount namespace."""
        return Locks(self.server_end, self._shared_page, os.open("/", os.O_PATH | os.O_CLOEXEC))

    def enter(self, phase: Phase) -> None:
        """Change the phase, forwards or back, and process the queued requests."""
        self.phase = phase
        if phase is not Phase.ARRIVING:
            self._close_offered()
        self._shared_page.arriving = phase is Phase.ARRIVING
        queued, self._queued = self._queued, []
        for request in queued:
            self._process(request)

    def take_from(self, server: int, opened: Mapping[int, Sequence[DumpedFile]]) -> list[TakenLock] | None:
        """Duplicate the locks that this session's file server, PID `server`, holds for the stopped body.

        They go to `bring` of the next session, or to the returning process.  See `copy_taken_locks`.
        """
        return copy_taken_locks(server, self._shared_page.holders(), opened) if self.has_remote_locks else []

    def bring(self, taken: list[TakenLock]) -> None:
        """Offer these locks to the copy that is being restored.  Takes ownership of their descriptors."""
        self._offered = taken

    @property
    def has_remote_locks(self) -> bool:
        """Whether the body holds a lock that its deputy does not."""
        return self._shared_page.taken > 0

    async def until_remote_locks_released(self, timeout_s: float) -> bool:
        """Wait until the body holds no lock that it took while away; False on timeout."""
        deadline = time.monotonic() + timeout_s
        while self.has_remote_locks:
            if time.monotonic() > deadline:
                return False
            await asyncio.sleep(_POLL_S)
        return True

    def close(self) -> None:
        """Release everything after the file server has ended.  Idempotent."""
        self._close_offered()
        if self._socket.fileno() >= 0:
            asyncio.get_running_loop().remove_reader(self._socket.fileno())
            self._socket.close()
            self.server_end.close()
            self._shared_page.close()

    def _close_offered(self) -> None:
        offered, self._offered = self._offered, []
        close_taken_locks(offered)

    def _read(self) -> None:
        with contextlib.suppress(BlockingIOError):
            while data := self._socket.recv(_BYTES, socket.MSG_DONTWAIT):
                self._process(unpack_lock_request(data))
            asyncio.get_running_loop().remove_reader(self._socket.fileno())

    def _process(self, request: LockRequest) -> None:
        if self.phase is Phase.HELD_UP:
            self._queued.append(request)
            return
        descriptors: list[int] = []
        try:
            if (offered := self._find_offered(request)) is not None:
                answer, descriptors = LockReply(request.number, lock=offered.lock), [offered.fd]
            else:
                answer = self._answer(request)
        except ProcessGone:
            answer = LockReply(request.number, left=False)  # its locks ended with it
        except (OSError, TimeoutError) as error:
            answer = LockReply(request.number, getattr(error, "errno", None) or errno.ENOLCK)
        with contextlib.suppress(OSError):  # the file server has ended
            socket.send_fds(self._socket, [pack(answer)], descriptors, socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)

    def _find_offered(self, request: LockRequest) -> TakenLock | None:
        if request.asked is not LockOperation.HELD:
            return None
        file = (request.device, request.inode)
        same = (one for one in self._offered if (one.device, one.inode) == file and _is_same(one.lock, request.lock))
        return next(same, None)

    def _answer(self, request: LockRequest) -> LockReply:
        number, wanted, deputies = request.number, request.lock, self._home.deputies
        file = request.device, request.inode
        if request.asked is LockOperation.HELD:
            held = (one for one in _locks_on(wanted.pid, request) if one not in self._found and _is_same(one, wanted))
            if (found := next(held, None)) is None:
                return LockReply(number, errno.ENOLCK)
            self._found.append(found)
            return LockReply(number, lock=found)
        if self.phase is not Phase.RUNNING:
            return LockReply(number)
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
        if not (left := wanted.kind == FLOCK or wanted.type != NONE or any(_locks_on(wanted.pid, request))):
            self._descriptors.release(wanted.pid, file)
        return LockReply(number, left=left)

    def _recall_if_it_may_deadlock(self, pid: int) -> None:
        """The file server waits for a lock by trying again, so the kernel cannot report EDEADLK."""
        if not self._has_recalled and any(lock.kind == POSIX for lock in read_file_locks(pid)):
            self._has_recalled = True
            wanted = RecallWanted(Cause.PRECAUTION, pid, name="wait for a record lock while it held another")
            self._home.recalls.put_nowait((self._session.link, wanted, now()))


def _is_file(pid: int, fd: int, request: LockRequest) -> bool:
    with contextlib.suppress(OSError):
        status = stat_cached(f"/proc/{pid}/fd/{fd}")
        return (status.st_dev, status.st_ino) == (request.device, request.inode)
    return False


def _locks_on(pid: int, request: LockRequest) -> Iterator[FileLock]:
    """The locks that a process holds on the request's file."""
    return (lock for lock in read_file_locks(pid) if _is_file(pid, lock.fd, request))


def _is_same(held: FileLock, wanted: FileLock) -> bool:
    """Whether the locks match.  `wanted` does not distinguish POSIX locks from open file description locks."""
    kind = FLOCK if held.kind == FLOCK else POSIX
    return (kind, held.type, held.start, held.end) == (wanted.kind, wanted.type, wanted.start, wanted.end)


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
