"""Serves a file server's requests about the locks that the deputies hold, for one session with a host.

migrated.mfs.server.locks describes the protocol.  What a request may do depends on the phase of the move:

    ARRIVING   The copy is being restored.  It may take only locks that the original holds, and its changes have no
               effect, so that an aborted move leaves everything as it was.
    HELD_UP    The copy has been started, but the original is not a deputy yet.  Requests are queued.
    RUNNING    Requests act on the process's locks.
    OVER       The process has moved on.  Locks that this copy releases by exiting stay held at home.

`take_from` and `bring` hand over the locks that the body took on its previous host.
"""

import asyncio
import enum
import errno
import os
import time
from collections.abc import Mapping, Sequence

from migrated.core.file_locks import FLOCK, POSIX, FileLock, LockOperation, LockReply, LockRequest
from migrated.deputy.taken_locks import TakenLock, close_taken_locks, copy_taken_locks
from migrated.images.open_files import DumpedFile
from migrated.mfs.protocol.lock_shared_page import SharedLockPage
from migrated.mfs.server.lock_channel import LockChannel, or_failure
from migrated.mfs.server.locks import Locks
from migrated.resources.interface.home import Home, Session
from migrated.resources.locks.deputy_locks import DeputyLocks, locks_on
from migrated.resources.locks.lock_descriptors import LockDescriptors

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
        self._deputies = DeputyLocks(home, session, descriptors)
        self.phase = Phase.ARRIVING
        self._shared_page = SharedLockPage()
        self._shared_page.arriving = True
        self._channel = LockChannel(self._process)
        self.server_end = self._channel.server_end
        self._queued: list[LockRequest] = []
        self._found: list[FileLock] = []
        self._offered: list[TakenLock] = []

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
        if not self._channel.is_closed:
            self._channel.close()
            self._shared_page.close()

    def _close_offered(self) -> None:
        offered, self._offered = self._offered, []
        close_taken_locks(offered)

    def _process(self, request: LockRequest) -> None:
        if self.phase is Phase.HELD_UP:
            self._queued.append(request)
        elif (offered := self._find_offered(request)) is not None:
            self._channel.reply(LockReply(request.number, lock=offered.lock), [offered.fd])
        else:
            self._channel.reply(or_failure(self._answer, request))

    def _find_offered(self, request: LockRequest) -> TakenLock | None:
        if request.asked is not LockOperation.HELD:
            return None
        file = (request.device, request.inode)
        same = (one for one in self._offered if (one.device, one.inode) == file and _is_same(one.lock, request.lock))
        return next(same, None)

    def _answer(self, request: LockRequest) -> LockReply:
        number, wanted = request.number, request.lock
        if request.asked is LockOperation.HELD:
            held = (one for one in locks_on(wanted.pid, request) if one not in self._found and _is_same(one, wanted))
            if (found := next(held, None)) is None:
                return LockReply(number, errno.ENOLCK)
            self._found.append(found)
            return LockReply(number, lock=found)
        if self.phase is not Phase.RUNNING:
            return LockReply(number)
        return self._deputies.answer(request)


def _is_same(held: FileLock, wanted: FileLock) -> bool:
    """Whether the locks match.  `wanted` does not distinguish POSIX locks from open file description locks."""
    kind = FLOCK if held.kind == FLOCK else POSIX
    return (kind, held.type, held.start, held.end) == (wanted.kind, wanted.type, wanted.start, wanted.end)
