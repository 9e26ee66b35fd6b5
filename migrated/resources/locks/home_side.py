"""Hands file locks over between the deputies, the file servers and a local guest."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import time
from collections.abc import Iterator

from msgspec.structs import replace

from migrated.core.errors import ProcessGone
from migrated.core.file_locks import FLOCK, NONE, POSIX, READ, FileLock
from migrated.core.reasons.returning import WhyNotBack
from migrated.core.recall import Cause
from migrated.deputy.file_locks import change_lock, read_file_locks
from migrated.deputy.lock_competitors import can_stop_competitors
from migrated.deputy.taken_locks import TakenLock, close_taken_locks
from migrated.images.open_files import opened_files
from migrated.images.seccomp import NAME as OWN_FILTERS
from migrated.linux.cached_stat import stat_cached
from migrated.linux.procfs import innermost_id
from migrated.linux.syscalls import copy_descriptor
from migrated.resources.interface.errors import Pinned
from migrated.resources.interface.file_server import FileServerPart
from migrated.resources.interface.home import Home, Session
from migrated.resources.interface.home_side import HomeSide, Images, Move
from migrated.resources.interface.return_side import Return, ReturnSide
from migrated.resources.locks.lock_descriptors import LockDescriptors
from migrated.resources.locks.lock_images import has_file_locks, with_file_locks
from migrated.resources.locks.messages import LockedInodes, LocksAtHome
from migrated.resources.locks.return_side import ReturningLocks, captured_files
from migrated.resources.locks.session_locks import Phase, SessionLocks
from migrated.wire.messages import BodyEnded, Message, Prepare
from migrated.wire.recall_messages import RecallWanted
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
_POLL_S = 0.005
_RELEASE_TIMEOUT_S = scaled(2.0)


class HoldsLock(Pinned):
    """The process has taken a lock while away that it would lose, if only for a moment."""

    def __init__(self, side: HomeFileLocks, node: int) -> None:
        text = f"Process {side.home.pid} goes on at node {node}: it holds a lock on a file."
        super().__init__("holds-lock", text, 255)
        self._side = side

    async def until_released(self, timeout_s: float) -> bool:
        return await self._side.until_unlocked(timeout_s)


class HomeFileLocks(HomeSide):
    handles = (BodyEnded,)

    def __init__(self, home: Home) -> None:
        super().__init__(home)
        self.sessions: dict[Session | None, SessionLocks] = {}
        """The lock state of each session that has a file server."""
        self._for_local_guest: list[TakenLock] = []
        self._superseded: list[FileLock] = []
        """The deputies' read locks that an arriving local guest takes too."""
        self._descriptors = LockDescriptors(home)
        home.recall_judges[Cause.RECORD_LOCK] = self

    async def allows(self, wanted: RecallWanted) -> bool:
        return self._descriptors.provide(wanted)

    def recall_failed(self, wanted: RecallWanted) -> None:
        """The file server takes the lock."""

    @contextlib.contextmanager
    def serving(self, session: Session) -> Iterator[FileServerPart | None]:
        if session.has_file_server:
            self.sessions[session] = locks = SessionLocks(self.home, session, self._descriptors)
            yield FileServerPart(lambda: {"locks": locks.for_server()}, [locks.server_end])
            self.sessions.pop(session).close()
        else:
            yield None
        self._end_handover()

    def describe(self, prepare: Prepare, move: Move) -> None:
        locks = []
        for lock in (lock for pid in self.home.pids for lock in read_file_locks(pid)):
            with contextlib.suppress(FileNotFoundError):  # closed meanwhile
                locks.append((lock.kind, stat_cached(f"/proc/{lock.pid}/fd/{lock.fd}").st_ino))
        prepare.add(LockedInodes([inode for kind, inode in locks if kind == POSIX], [inode for _, inode in locks]))

    @contextlib.contextmanager
    def restoring(self, prepare: Prepare, move: Move) -> Iterator[None]:
        move.images = self._with_locks(move.images, move)
        if self._for_local_guest:
            prepare.add(LocksAtHome(os.getpid(), [(one.lock, one.fd) for one in self._for_local_guest]))
        yield

    def _with_locks(self, images: Images, move: Move) -> Images:
        """Add the deputies' locks and those taken while away.

        A local guest that holds a lock cannot leave again, so it is given locks only in a recall.
        """
        if move.source is None:
            return images
        locks = [lock for pid in self.home.deputies for lock in read_file_locks(pid)]
        if move.source.file_server_pid is None:
            taken: list[TakenLock] | None = None if has_file_locks(images) else []
        else:
            taken = self.sessions[move.source].take_from(move.source.file_server_pid, opened_files(images))
        target = self.sessions.get(move.target)
        if target is None and taken is not None and self.home.is_recalled and _fit_local_guest(locks, taken, images):
            self._for_local_guest, self._superseded = taken, locks
            return with_file_locks(images, locks)
        if taken is None or (target is None and (locks or taken)):
            close_taken_locks(taken or [])
            raise HoldsLock(self, move.source.node)
        if target is not None:
            target.bring(taken)
        return with_file_locks(images, [*locks, *(one.lock for one in taken)])

    @contextlib.contextmanager
    def switching(self, session: Session, move: Move | None) -> Iterator[None]:
        if move is None:
            yield
            return
        self.enter(session, Phase.HELD_UP if move.source is None else Phase.RUNNING)
        yield
        self.enter(move.source, Phase.OVER)
        for lock in self._superseded:
            try:
                change_lock(self.home.deputies[lock.pid], replace(lock, type=NONE))
            except (OSError, ProcessGone) as error:
                _log.warning("home.lock_not_released", extra={"pid": lock.pid, "why": str(error)})
        self._end_handover()

    def resume(self) -> None:
        for locks in self.sessions.values():
            if locks.phase is Phase.HELD_UP:
                locks.enter(Phase.RUNNING)

    def _end_handover(self) -> None:
        close_taken_locks(self._for_local_guest)
        self._for_local_guest, self._superseded = [], []

    @contextlib.contextmanager
    def returning(self, back: Return) -> Iterator[ReturnSide]:
        self._descriptors.catch_up(back.states)
        with contextlib.closing(ReturningLocks(self.home, back, self._take_for_return(back))) as side:
            yield side
            if back.is_home:
                self.enter(back.source, Phase.OVER)

    def _take_for_return(self, back: Return) -> list[TakenLock]:
        """Raises HoldsLock if the hand-over would release a lock for a moment."""
        if back.source.file_server_pid is None:
            return self._take_from_local_guest(back)
        taken = self.sessions[back.source].take_from(back.source.file_server_pid, captured_files(back))
        if taken is None or not (all(lock.fits_process for lock in taken) or can_stop_competitors()):
            close_taken_locks(taken or [])
            raise HoldsLock(self, back.source.node)
        return taken

    def _take_from_local_guest(self, back: Return) -> list[TakenLock]:
        """Only as the last way: the open files belong to the jail's mounts, so the process cannot move with them."""
        locks = [lock for pid in self.home.local_pids() for lock in read_file_locks(pid)]
        if locks and (not back.is_last_way or any(lock.kind == POSIX for lock in locks)):
            back.reasons.append(WhyNotBack.LOCK_AS_LOCAL_GUEST())
            return []
        return [
            TakenLock(replace(one, pid=innermost_id(one.pid), kind=FLOCK), copy_descriptor(one.pid, one.fd), 0, 0)
            for one in locks
        ]

    def handle(self, message: Message, session: Session) -> None:
        assert isinstance(message, BodyEnded)
        if not message.orphans:
            self.home.defer(self._before_exit)

    async def _before_exit(self) -> None:
        """Wait, with a timeout, until the locks taken while away are released.

        The parent may want them as soon as its wait(2) returns.
        """
        if (locks := self.sessions.get(self.home.session)) is not None:
            await locks.until_remote_locks_released(_RELEASE_TIMEOUT_S)

    def enter(self, session: Session | None, phase: Phase) -> None:
        """Move the locks of this session, if it has a file server, to `phase`."""
        if (locks := self.sessions.get(session)) is not None:
            locks.enter(phase)

    def has_local_lock(self) -> bool:
        """Whether a local guest holds a lock.  It takes locks directly from home's kernel."""
        return any(any(read_file_locks(pid)) for pid in self.home.local_pids())

    async def until_unlocked(self, timeout_s: float) -> bool:
        """Wait until the body holds no lock that it has taken since it left; False if that takes too long."""
        if (locks := self.sessions.get(self.home.session)) is not None:
            return await locks.until_remote_locks_released(timeout_s)
        deadline = time.monotonic() + timeout_s
        while self.has_local_lock():
            if time.monotonic() > deadline:
                return False
            await asyncio.sleep(_POLL_S)
        return True


def _fit_local_guest(of_deputies: list[FileLock], taken: list[TakenLock], images: Images) -> bool:
    """Whether a local guest can get these locks with no gap.  A seccomp filter might forbid the injected calls."""
    return (
        all((lock.kind, lock.type) == (POSIX, READ) for lock in of_deputies)
        and all(one.lock.kind == POSIX and (one.fits_process or can_stop_competitors()) for one in taken)
        and OWN_FILTERS not in images
    )
