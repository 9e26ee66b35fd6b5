"""What the original holds of its process's locks on files, for the file server of one residence.

Owns the order of things at a move (the whole protocol is in `migrated.mfs.server.locks`):

    arriving   the copy is being restored: a lock it takes must be one that the original holds; nothing it does to one
               has an effect, so that a copy that is called off leaves everything as it was
    held up    it was told to go, and the original is not a deputy yet: what it changes waits
    running    its locks are those of the process
    over       the process has another place: what the copy gives back by ending is not given back here

Locks that the body has taken while away, at its last place, are handed on: `take_from` and `bring`.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
import errno
import os
import socket
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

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
from migrated.deputy.create import Deputy
from migrated.deputy.file_locks import change_lock, conflicting_lock, read_file_locks
from migrated.deputy.remote_calls import close_descriptors
from migrated.deputy.taken_locks import TakenLock, close_taken_locks, copy_taken_locks
from migrated.images.open_files import DumpedFile
from migrated.linux.cached_stat import stat_cached
from migrated.mfs.protocol.lock_shared_page import SharedLockPage
from migrated.mfs.server.locks import Locks
from migrated.ptrace.fd_state import is_same_open_file

_BYTES = 4096
_LOOK_S = 0.01


class Phase(enum.Enum):
    """See the module."""

    ARRIVING = enum.auto()
    HELD_UP = enum.auto()
    RUNNING = enum.auto()
    OVER = enum.auto()


class HomeLocks:
    """One per residence that is served files.  `hollows`: the deputies of the family by PID; `before_change` is called
    before anything of the original's is changed.  Needs a running loop.
    """

    def __init__(self, hollows: Callable[[], Mapping[int, Deputy]], before_change: Callable[[], None]) -> None:
        self._hollows = hollows
        self._before_change = before_change
        self.phase = Phase.ARRIVING
        self._board = SharedLockPage()
        self._board.arriving = True
        self._desk, self.server_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._later: list[LockRequest] = []
        self._found: list[FileLock] = []
        self._brought: list[TakenLock] = []
        asyncio.get_running_loop().add_reader(self._desk.fileno(), self._read)

    def for_server(self) -> Locks:
        """To be called in the file server's process, before it enters a mount namespace of its own."""
        return Locks(self.server_end, self._board, os.open("/", os.O_PATH | os.O_CLOEXEC))

    def enter(self, phase: Phase) -> None:
        """The next step of the move, or a step back."""
        self.phase = phase
        if phase is not Phase.ARRIVING:
            self._forget_brought()
        self._board.arriving = phase is Phase.ARRIVING
        later, self._later = self._later, []
        for question in later:
            self._deal_with(question)

    def take_from(self, server: int, opened: Mapping[int, Sequence[DumpedFile]]) -> list[TakenLock] | None:
        """Copies of what the file server `server`, which is ours, holds for a body that does not run; for `bring` of
        the next place or for the process itself.  See `copy_taken_locks`.
        """
        return copy_taken_locks(server, self._board.holders(), opened) if self.taken_away else []

    def bring(self, taken: list[TakenLock]) -> None:
        """The copy that is being restored may have these locks.  Owns their descriptors."""
        self._brought = taken

    @property
    def taken_away(self) -> bool:
        """Whether the body holds a lock that its original does not."""
        return self._board.taken > 0

    async def none_taken_away(self, timeout_s: float) -> bool:
        """Wait until the body holds none; False when it did not come to that."""
        deadline = time.monotonic() + timeout_s
        while self.taken_away:
            if time.monotonic() > deadline:
                return False
            await asyncio.sleep(_LOOK_S)
        return True

    def close(self) -> None:
        """The file server is gone.  Idempotent."""
        self._forget_brought()
        if self._desk.fileno() >= 0:
            asyncio.get_running_loop().remove_reader(self._desk.fileno())
            self._desk.close()
            self.server_end.close()
            self._board.close()

    def _forget_brought(self) -> None:
        brought, self._brought = self._brought, []
        close_taken_locks(brought)

    def _read(self) -> None:
        with contextlib.suppress(BlockingIOError):
            while data := self._desk.recv(_BYTES, socket.MSG_DONTWAIT):
                self._deal_with(unpack_lock_request(data))
            asyncio.get_running_loop().remove_reader(self._desk.fileno())

    def _deal_with(self, question: LockRequest) -> None:
        if self.phase is Phase.HELD_UP:
            self._later.append(question)
            return
        descriptors: list[int] = []
        try:
            if (brought := self._find_brought(question)) is not None:
                answer, descriptors = LockReply(question.number, lock=brought.lock), [brought.fd]
            else:
                answer = self._answer(question)
        except ProcessGone:
            answer = LockReply(question.number, left=False)  # and its locks with it
        except (OSError, TimeoutError) as error:
            answer = LockReply(question.number, getattr(error, "errno", None) or errno.ENOLCK)
        with contextlib.suppress(OSError):  # the file server has ended
            socket.send_fds(self._desk, [pack(answer)], descriptors, socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)

    def _find_brought(self, question: LockRequest) -> TakenLock | None:
        if question.asked is not LockOperation.HELD:
            return None
        file = (question.device, question.inode)
        same = (one for one in self._brought if (one.device, one.inode) == file and _is_same(one.lock, question.lock))
        return next(same, None)

    def _answer(self, question: LockRequest) -> LockReply:
        number, wanted, hollows = question.number, question.lock, self._hollows()
        if question.asked is LockOperation.HELD:
            held = (one for one in _locks_on(wanted.pid, question) if one not in self._found and _is_same(one, wanted))
            if (found := next(held, None)) is None:
                return LockReply(number, errno.ENOLCK)
            self._found.append(found)
            return LockReply(number, lock=found)
        if self.phase is not Phase.RUNNING:
            return LockReply(number)
        if question.asked is LockOperation.SHARED:
            holders = _open_file(hollows, question)
            return LockReply(number, lock=replace(wanted, pid=holders[0][0], fd=holders[0][1]) if holders else None)
        self._before_change()
        if question.asked is LockOperation.CLOSED:
            for pid, fd in _open_file(hollows, question, (wanted.pid, wanted.fd)):
                close_descriptors(pid, hollows[pid], [fd])
            return LockReply(number, left=False)
        if wanted.pid not in hollows:
            raise ProcessGone(wanted.pid)
        if question.asked is LockOperation.TEST:
            return LockReply(number, lock=conflicting_lock(hollows[wanted.pid], wanted))
        change_lock(hollows[wanted.pid], wanted)
        return LockReply(
            number, left=wanted.kind == FLOCK or wanted.type != NONE or any(_locks_on(wanted.pid, question))
        )


def _is_file(pid: int, fd: int, question: LockRequest) -> bool:
    with contextlib.suppress(OSError):
        status = stat_cached(f"/proc/{pid}/fd/{fd}")
        return (status.st_dev, status.st_ino) == (question.device, question.inode)
    return False


def _locks_on(pid: int, question: LockRequest) -> Iterator[FileLock]:
    """The locks that a process holds on the file of the question."""
    return (lock for lock in read_file_locks(pid) if _is_file(pid, lock.fd, question))


def _is_same(held: FileLock, wanted: FileLock) -> bool:
    """`wanted` cannot tell a process's record lock from an open file's."""
    kind = FLOCK if held.kind == FLOCK else POSIX
    return (kind, held.type, held.start, held.end) == (wanted.kind, wanted.type, wanted.start, wanted.end)


def _open_file(
    pids: Iterable[int], question: LockRequest, like: tuple[int, int] | None = None
) -> list[tuple[int, int]]:
    """PID and descriptor of all who have the file open by one open file: the one of `like`, else the only one."""
    numbers = {pid: sorted(map(int, os.listdir(f"/proc/{pid}/fd"))) for pid in pids if os.path.exists(f"/proc/{pid}")}
    holders = [(pid, fd) for pid, fds in numbers.items() for fd in fds if _is_file(pid, fd, question)]
    if not holders:
        return []
    same = [one for one in holders if is_same_open_file(like or holders[0], one)]
    return same if like is not None or len(same) == len(holders) else []
