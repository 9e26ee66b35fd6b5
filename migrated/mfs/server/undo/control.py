"""The shim's side of the undo logs of one file server."""

import asyncio
import contextlib
import enum
import logging
import os
import socket
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from migrated.core.reasons.losing import WhyLost
from migrated.core.reasons.undoing import NotExact, NotUndone
from migrated.core.recovery.terms import SET_ASIDE_BYTES_MAX
from migrated.mfs.protocol.cluster_paths import cluster_paths
from migrated.mfs.protocol.inode import Key
from migrated.mfs.server.undo.fence import SOLE_JOB
from migrated.mfs.server.undo.hold_control import HoldControl
from migrated.mfs.server.undo.job_table import UndoJobTable
from migrated.mfs.server.undo.other_users import used_by_others
from migrated.mfs.server.undo.set_aside_store import SetAsideStore
from omprotocol.errors import MosixError
from omprotocol.reason import Reason, as_utf8
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
PACKET_BYTES: Final = 192 << 10
"""Room for the keys of all files of a log."""
_TIMEOUT_S, _PREPARE_TIMEOUT_S = scaled(60.0), scaled(300.0)


class UndoAction(enum.Enum):
    """What the shim can ask of the server.  A rollback is CHECK, PREPARE, CHECK and COMMIT; only COMMIT shows."""

    MARK = "mark"
    CHECK = "check"
    PREPARE = "prepare"
    """Comes with the directory for what is set aside."""
    COMMIT = "commit"
    ABORT = "abort"


class UndoOrder(msgspec.Struct, frozen=True):
    """From the shim.  `used`: files that other processes may change, or for MARK those that the job uses.

    `seen`: those that they only read.  `may_be_inexact`: COMMIT goes ahead although there are differences.
    """

    serial: int
    action: UndoAction
    job: int
    used: list[Key] = []
    seen: list[Key] = []
    may_be_inexact: bool = False


class UndoAnswer(msgspec.Struct):
    """From the server, which has `pid` and `uid`.  `error`: why a COMMIT has stopped halfway.

    CHECK lists the `changed` files, and among them the `replaced` ones.  Both it and COMMIT name the
    `differences` from an undisturbed run.  COMMIT does nothing, and answers `is_outdated`, if the job has changed a
    file since PREPARE.
    """

    serial: int
    pid: int
    uid: int
    error: str = ""
    is_outdated: bool = False
    changed: list[Key] = []
    replaced: list[Key] = []
    differences: list[tuple[str, bytes]] = []
    more_differences: int = 0


class Undone(NamedTuple):
    """What a user has to know of a rollback.

    `directory` has the files that it has taken away, if any.  `differences`: why it was not exact.
    """

    directory: Path | None = None
    differences: tuple[Reason, ...] = ()


class Inexact(NamedTuple):
    """A rollback was refused only because of these `differences`."""

    differences: tuple[Reason, ...]


class UndoFailed(MosixError):
    """The server has not finished an order, and may refuse the job's changes.  `undone`: what it has set aside."""

    def __init__(self, why: str) -> None:
        super().__init__("undo-failed", f"The job's changes to files could not be taken back: {why}.")
        self.undone = Undone()


class UndoControl:
    """Create it before forking the server, which needs the descriptors in `for_server`, and then call `forked`.

    `mount_point`: where this node has /mfs, if anywhere.
    """

    def __init__(self, state_dir: Path, mount_point: str | None) -> None:
        self.table = UndoJobTable()
        self.holds = HoldControl()
        self.mount_points = cluster_paths(mount_point)
        self.is_in_cluster_files = False
        self._channel, self.servers_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._channel.setblocking(False)
        self._asking = asyncio.Lock()
        self._serial = 0
        self._store = SetAsideStore(state_dir)

    @property
    def for_server(self) -> set[int]:
        """The descriptors that the server needs."""
        return {self.servers_end.fileno(), self.holds.servers_end.fileno()} - {-1}

    def forked(self) -> None:
        """Close our copies of them.  Idempotent."""
        self.servers_end.close()
        self.holds.servers_end.close()

    def close(self) -> None:
        """Close all descriptors."""
        self.forked()
        self._channel.close()
        self.holds.close()

    def leads_to_cluster_files(self, paths: Iterable[str]) -> bool:
        """Whether one of these absolute paths is in /mfs.  A job that has it open can change files unnoticed."""
        return any(f"{path}/".startswith(f"{point}/") for path in paths for point in self.mount_points)

    def note_paths(self, paths: Iterable[str]) -> None:
        """In the server's process, before `serve`: the files and directories with which the sole job arrives."""
        self.is_in_cluster_files = self.leads_to_cluster_files(paths)

    def begin(self, job: int = SOLE_JOB, diagnostics: Key | None = None) -> None:
        """Log the job's changes from now on, except for those of its restore.  After `end`, call `mark` too.

        `diagnostics`: the standard error of a compiler.  Lines that are repeated there do not count as a difference.
        """
        self.table.begin(job, diagnostics)

    def end(self, job: int = SOLE_JOB) -> None:
        """Stop logging, and have the log dropped.  Held writes are carried out first.  Idempotent."""
        if self.table.has(job):
            self.holds.end(job)
        self.table.end(job)

    def why_void(self, job: int = SOLE_JOB) -> Reason | None:
        """Why the job's changes cannot be undone.  What other processes do shows within a second or two."""
        why = self.table.why_void(job)
        return None if why is None else why()

    def is_inexact(self, job: int = SOLE_JOB) -> bool:
        """Whether a rollback is known to affect other processes.  That shows as late as `why_void`."""
        return self.table.is_inexact(job)

    async def mark(self, job: int = SOLE_JOB, in_use: Iterable[Key] = ()) -> None:
        """Begin a new log.  The job must be stopped, and its writes carried out.  Raises UndoFailed.

        `in_use`: its open and mapped files.  On a standing connection, another job may have opened them first.
        """
        if await self._ask(UndoAction.MARK, job, used=list(in_use)) is None:
            raise UndoFailed(NotUndone.UNDO_SERVER_ENDED.sentence)

    def has_changes(self, job: int = SOLE_JOB) -> bool:
        """Whether the job may have changed a file since its point."""
        return self.table.has_changes(job)

    async def why_no_rollback(self, job: int = SOLE_JOB, pids: Sequence[int] = ()) -> Reason | None:
        """Check all that a rollback needs, except for room.  `pids`: the job's processes at home, its root first."""
        try:
            checked = await self._check(job, pids) if self.has_changes(job) else self.why_void(job)
        except UndoFailed:
            return NotUndone.UNDO_INTERRUPTED()
        return checked if isinstance(checked, Reason) else None

    async def roll_back(
        self,
        job: int = SOLE_JOB,
        pids: Sequence[int] = (),
        why_not_now: Callable[[], Reason | None] = lambda: None,
        *,
        may_be_inexact: bool = False,
    ) -> Undone | Inexact | Reason:
        """Restore the files as they were at the job's point, and close the fence for it.

        No file has been touched unless it returns Undone.  A reason says why that is not possible, or is the one that
        `why_not_now` has given at the last moment.  Raises UndoFailed.
        """
        async with contextlib.AsyncExitStack() as unless_committed:
            directory = None
            try:
                if self.has_changes(job):
                    if isinstance(checked := await self._check(job, pids), Reason):
                        return checked
                    if checked.differences and not may_be_inexact:
                        return Inexact(_differences(checked))
                    directory = await self._prepare(job, pids, checked.uid, unless_committed)
            except UndoFailed:
                return NotUndone.UNDO_INTERRUPTED()
            except OSError:  # the directory cannot be made
                return NotUndone.UNDO_NO_ROOM()
            if isinstance(directory, Reason):
                return directory
            if why := why_not_now():
                return why
            refused = unless_committed.pop_all()
        try:
            answer = await self._commit(job, may_be_inexact=may_be_inexact)
        except UndoFailed as error:
            error.undone = Undone(directory)
            raise
        is_outdated = answer is not None and answer.is_outdated
        if why := self.why_void(job) or (WhyLost.RECOVERY_STILL_WRITING() if is_outdated else None):
            await refused.aclose()
            return why
        differences = () if answer is None else _differences(answer)
        if differences and not may_be_inexact:
            await refused.aclose()
            return Inexact(differences)
        return Undone(directory, differences)

    async def _check(self, job: int, pids: Sequence[int]) -> UndoAnswer | Reason:
        """For a job that has changes.  Returns the server's answer if they can be undone."""
        answer = await self._ask(UndoAction.CHECK, job)
        if answer is not None and answer.changed:
            uses = await asyncio.to_thread(used_by_others, set(answer.changed), set(answer.replaced), pids, answer.pid)
            answer = await self._ask(UndoAction.CHECK, job, used=list(uses.held), seen=list(uses.seen))
        return self.why_void(job) or (NotUndone.UNDO_SERVER_ENDED() if answer is None else answer)

    async def _prepare(
        self, job: int, pids: Sequence[int], uid: int, cleanup: contextlib.AsyncExitStack
    ) -> Path | Reason | None:
        """Returns the directory of what has been set aside, if anything.  Raises UndoFailed, OSError."""
        directory = self._store.add(pids[0] if pids else job, uid)
        cleanup.push_async_callback(asyncio.to_thread, self._store.remove, directory)
        cleanup.callback(self._abort, job)
        fd = os.open(directory, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            await self._ask(UndoAction.PREPARE, job, fds=[fd])
        finally:
            os.close(fd)
        is_empty = not any(directory.iterdir())
        if not is_empty and await asyncio.to_thread(self._store.used_bytes, uid) > SET_ASIDE_BYTES_MAX:
            return NotUndone.UNDO_NO_ROOM()
        if isinstance(why := await self._check(job, pids), Reason):  # a copy may have taken minutes
            return why
        if is_empty:
            directory.rmdir()
            return None
        _log.warning("recovery.files_set_aside", extra={"pid": pids[0] if pids else job, "path": str(directory)})
        return directory

    def _abort(self, job: int) -> None:
        with contextlib.suppress(OSError):  # the server has ended, and its copies with it
            self._channel.send(msgspec.msgpack.encode(UndoOrder(0, UndoAction.ABORT, job)))

    async def _commit(self, job: int, *, may_be_inexact: bool) -> UndoAnswer | None:
        """A job that has changed nothing needs no server."""
        answer = await self._ask(UndoAction.COMMIT, job, may_be_inexact=may_be_inexact)
        if answer is None and self.has_changes(job) and not self.why_void(job):
            raise UndoFailed(NotUndone.UNDO_SERVER_ENDED.sentence)
        if answer is not None and answer.error:
            raise UndoFailed(answer.error)
        return answer

    async def _ask(
        self,
        action: UndoAction,
        job: int,
        *,
        used: Sequence[Key] = (),
        seen: Sequence[Key] = (),
        may_be_inexact: bool = False,
        fds: Sequence[int] = (),
    ) -> UndoAnswer | None:
        """None if the server has ended.  Raises UndoFailed."""
        loop = asyncio.get_running_loop()
        timeout_s = _PREPARE_TIMEOUT_S if action is UndoAction.PREPARE else _TIMEOUT_S
        async with self._asking:
            if self._channel.fileno() < 0:
                return None
            self._serial += 1
            order = msgspec.msgpack.encode(UndoOrder(self._serial, action, job, list(used), list(seen), may_be_inexact))
            try:
                async with asyncio.timeout(timeout_s):
                    socket.send_fds(self._channel, [order], fds)
                    while packet := await loop.sock_recv(self._channel, PACKET_BYTES):
                        if (answer := msgspec.msgpack.decode(packet, type=UndoAnswer)).serial == self._serial:
                            return answer
            except TimeoutError, BlockingIOError:
                raise UndoFailed(f"its file server has not answered within {timeout_s:g} s") from None
            except ConnectionError:
                pass  # the same as the end of the stream
        return None


def _differences(answer: UndoAnswer) -> tuple[Reason, ...]:
    named = [NotExact[kind](path=as_utf8(os.fsdecode(path))) for kind, path in answer.differences]
    return (*named, NotExact.INEXACT_MORE(count=answer.more_differences)) if answer.more_differences else tuple(named)
