"""Hands file locks over between the deputies and the file servers."""

import contextlib
from collections.abc import Iterator

from migrated.core.file_locks import POSIX
from migrated.core.recall import Cause
from migrated.deputy.file_locks import read_file_locks
from migrated.deputy.lock_competitors import can_stop_competitors
from migrated.deputy.taken_locks import TakenLock, close_taken_locks
from migrated.images.open_files import opened_files
from migrated.linux.cached_stat import stat_cached
from migrated.resources.interface.errors import Pinned
from migrated.resources.interface.file_server import FileServerPart
from migrated.resources.interface.home import Home, Session
from migrated.resources.interface.home_side import HomeSide, Images, Move
from migrated.resources.interface.return_side import Return, ReturnSide
from migrated.resources.locks.databases import DatabaseJudge
from migrated.resources.locks.lock_descriptors import LockDescriptors
from migrated.resources.locks.lock_images import with_file_locks
from migrated.resources.locks.messages import LockedInodes
from migrated.resources.locks.return_side import ReturningLocks, captured_files
from migrated.resources.locks.session_locks import Phase, SessionLocks
from migrated.wire.messages import BodyEnded, Message, Prepare
from migrated.wire.recall_messages import RecallWanted
from omprotocol.timeouts import scaled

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
        """The lock state of each session."""
        self._descriptors = LockDescriptors(home)
        home.recall_judges[Cause.RECORD_LOCK] = self
        home.recall_judges[Cause.DATABASE] = DatabaseJudge(home)

    async def allows(self, wanted: RecallWanted) -> bool:
        return self._descriptors.provide(wanted)

    def recall_failed(self, wanted: RecallWanted) -> None:
        """The file server takes the lock."""

    @contextlib.contextmanager
    def serving(self, session: Session) -> Iterator[FileServerPart | None]:
        self.sessions[session] = locks = SessionLocks(self.home, session, self._descriptors)
        yield FileServerPart(lambda: {"locks": locks.for_server()}, [locks.server_end])
        self.sessions.pop(session).close()

    def describe(self, prepare: Prepare, move: Move) -> None:
        locks = []
        for lock in (lock for pid in self.home.pids for lock in read_file_locks(pid)):
            with contextlib.suppress(FileNotFoundError):  # closed meanwhile
                locks.append((lock.kind, stat_cached(f"/proc/{lock.pid}/fd/{lock.fd}").st_ino))
        prepare.add(LockedInodes([inode for kind, inode in locks if kind == POSIX], [inode for _, inode in locks]))

    @contextlib.contextmanager
    def restoring(self, prepare: Prepare, move: Move) -> Iterator[None]:
        move.images = self._with_locks(move.images, move)
        yield

    def _with_locks(self, images: Images, move: Move) -> Images:
        """Add the deputies' locks and those taken while away."""
        if move.source is None:
            return images
        locks = [lock for pid in self.home.deputies for lock in read_file_locks(pid)]
        if (taken := self.sessions[move.source].take_from(move.source.server, opened_files(images))) is None:
            raise HoldsLock(self, move.source.node)
        self.sessions[move.target].bring(taken)
        return with_file_locks(images, [*locks, *(one.lock for one in taken)])

    @contextlib.contextmanager
    def switching(self, session: Session, move: Move | None) -> Iterator[None]:
        if move is None:
            yield
            return
        self.enter(session, Phase.HELD_UP if move.source is None else Phase.RUNNING)
        yield
        self.enter(move.source, Phase.OVER)

    def resume(self) -> None:
        for locks in self.sessions.values():
            if locks.phase is Phase.HELD_UP:
                locks.enter(Phase.RUNNING)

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
            return []  # a recovery point
        taken = self.sessions[back.source].take_from(back.source.file_server_pid, captured_files(back))
        if taken is None or not (all(lock.fits_process for lock in taken) or can_stop_competitors()):
            close_taken_locks(taken or [])
            raise HoldsLock(self, back.source.node)
        return taken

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
        """Move the locks of this session to `phase`."""
        if (locks := self.sessions.get(session)) is not None:
            locks.enter(phase)

    async def until_unlocked(self, timeout_s: float) -> bool:
        """Wait until the body holds no lock that it has taken since it left; False if that takes too long."""
        locks = self.sessions.get(self.home.session)
        return locks is None or await locks.until_remote_locks_released(timeout_s)
