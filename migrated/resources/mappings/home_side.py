"""Shared mappings of files in the home shim: allows them on a host, and recalls the tree when another wants the file.

A file is always watched before its users are searched for, or an open between the two would be missed.  The file server
has open whatever the body has open or mapped, so no name from the host is resolved here.

A mapping counts as writable if its file was opened for writing, and a guest on another host counts through its file
server.  The watch ends when the file server has closed the file.  While the host cannot be reached, an opener waits
until it can, or until the tree is given up.  If the daemon is down, the shim makes the move without it.
"""

import asyncio
import contextlib
import logging
import os
import time
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from migrated.core.reasons.staying import Why
from migrated.core.recall import Cause
from migrated.deputy.process_lock import LOCK_NAME
from migrated.linux.clock import now
from migrated.linux.poll_budget import PollBudget
from migrated.mfs.protocol.content_digests import TABLE_NAME
from migrated.mfs.server.caching.pausing_search import PausingSearch
from migrated.probe.file_users import (
    FileKey,
    is_below_mfs,
    is_used_outside,
    mapped_files,
    mapped_for_writing,
    open_files,
)
from migrated.probe.other_holders import identity
from migrated.resources.interface.errors import CannotMove
from migrated.resources.interface.file_server import FileServerArguments, FileServerPart
from migrated.resources.interface.home import Home, Session
from migrated.resources.interface.home_side import HomeSide, Move
from migrated.resources.interface.return_side import Return, ReturnSide
from migrated.resources.mappings.open_watch import OpenWatch, WatchedFile
from migrated.resources.mappings.outside_writers import data_files, written_outside
from migrated.resources.mappings.server_files import ServerFiles
from migrated.wire.messages import BodyEnded, Message, Prepare
from migrated.wire.recall_messages import AwaitRecall, FreezePending, RecallWanted
from omprotocol.reason import Reason

_log = logging.getLogger(__name__)
_CLOSING_S: Final = 0.03
"""How long after the body's last close of a file the file server usually knows of it."""
_FREEZING_S: Final = 1.0
"""How long FreezePending is believed."""
_SWEEP_S, _SEARCH_S, _SHARE = 2.0, 1.0, 0.005
"""The shortest pause between two sweeps and two searches for writers, and the share of a processor for either."""
BELOW_MFS: Final = Why.MAPPED_BELOW_MFS()
"""Each node has its own cache of /mfs, and nothing watches the other users there."""


class HomeMappings(HomeSide):
    """Also the RecallJudge for the recalls that a mapping causes."""

    handles = (FreezePending,)

    def __init__(self, home: Home) -> None:
        super().__init__(home)
        self.watch: OpenWatch | None = None
        self._unwatched: dict[FileKey, Reason] = {}
        """The mapped files of a departing tree that cannot be watched, each with the reason."""
        self._departing: Session | None = None
        self._session: Session | None = None
        """Where the body runs."""
        self._asked: Session | None = None
        """The session from which a recall has been requested."""
        self._is_frozen = False
        """Whether the body has been told to await that recall."""
        self._served: ServerFiles | None = None
        self._swept_at, self._sweeps = 0.0, PollBudget(_SHARE)
        self._search: asyncio.Task[None] | None = None
        self._written_outside = ""
        """A file that the body reads, and another process has mapped writable."""
        home.recall_judges |= {Cause.MAPPING: self, Cause.MAPPED: self}

    async def before_freeze(self, source: Session | None, *, is_dumped: bool) -> None:
        if source is not None:
            return
        pids = set(self.home.pids) | {one.facts.pid for one in self.home.tree.all_processes}
        dormant = self.home.tree.dormant_files
        if name := await asyncio.to_thread(lambda: written_outside(data_files(pids, dormant), pids)):
            raise CannotMove(self.home.pid, [Why.MAPPED_BY_OTHER(path=name)])

    @contextlib.contextmanager
    def holding(self) -> Iterator[None]:
        yield
        self.close()

    @contextlib.contextmanager
    def serving(self, session: Session) -> Iterator[FileServerPart | None]:
        if session.mapped is None:
            yield None
        else:
            with session.mapped.connected() as servers_end:
                yield FileServerPart(lambda: FileServerArguments(), sockets=[servers_end])
        if session is self._departing:
            self.close()

    @contextlib.contextmanager
    def restoring(self, prepare: Prepare, move: Move) -> Iterator[None]:
        self._watch_mapped(move)
        yield
        self._refuse_shared(move)

    def _watch_mapped(self, move: Move) -> None:
        """The tree is frozen.  If it has had home's own pages until now, note from here on who opens its files."""
        if move.source is None:
            self._departing = move.target
            mapped = mapped_files(self.home.pids)
            if any(is_below_mfs(os.getpid(), device) for device in {device for device, _ in mapped}):
                raise CannotMove(self.home.pid, [BELOW_MFS])
            for file, one in mapped.items():
                try:
                    self._watching().add(file, one.link, one.name, is_writable=one.is_writable)
                except OSError as error:
                    self._unwatched[file] = Why.MAPPING_UNWATCHED(path=one.name, error=str(error))
        self._update_own()

    def _refuse_shared(self, move: Move) -> None:
        """Only what the copy has opened matters: not the semaphores that stay at home, nor files that are copied."""
        if move.target is not self._departing or not (self._files or self._unwatched):
            return
        opened = _opened_in(move.target)
        if reasons := [reason for file, reason in self._unwatched.items() if file in opened]:
            raise CannotMove(self.home.pid, reasons)
        self._keep_only(opened)
        for file in self._files:
            self._watching().begin_waits(file)
        if _is_shared(self._files, self.home.own_pids()):
            raise CannotMove(self.home.pid, [Why.SHARED_MEMORY()])
        for watched in self._files.values():
            watched.is_checked = not watched.is_wanted

    @contextlib.contextmanager
    def switching(self, session: Session, move: Move | None) -> Iterator[None]:
        yield
        if move is None:
            return
        self._departing, self._session, self._is_frozen = None, move.target, False
        self._stop_search()
        self._served = ServerFiles(move.target.server)
        self._search = asyncio.create_task(self._search_writers(move.target.server, move.target.mapped), name="writers")

    def resume(self) -> None:
        self._ask_for_recall()

    def handle(self, message: Message, session: Session) -> None:
        if self.watch is not None and session is self._session:
            self.watch.freezing_until = now() + _FREEZING_S

    def needs_polls(self) -> bool:
        return bool(self._files)

    def poll(self) -> None:
        if self.watch is not None and self._departing is None:
            self._update_own()
            self._ask_for_recall()
            if now() >= self._swept_at + max(_SWEEP_S, self._sweeps.pause_s):
                self._sweeps.look(self._sweep)

    async def allows(self, wanted: RecallWanted) -> bool:
        if wanted.cause is Cause.MAPPING:
            if (served := self._served) is None:
                return False
            files = await asyncio.to_thread(served.find, wanted.inode, wanted.name)
            return bool(files) and all([await self._may_map(served.pid, *one, wanted) for one in files.items()])
        await asyncio.sleep(_CLOSING_S)
        self._sweep()
        if self._written_outside or self._wanted or self._is_frozen:
            return False
        self._asked = None
        return True

    def recall_failed(self, wanted: RecallWanted) -> None:
        if self._is_frozen and self._session is not None:
            self._is_frozen = False
            self._session.link.post(AwaitRecall(is_on=False), overtakes=True)
        if self.watch is not None and self.watch.keeps_waiting(other_than=self.home.user.uid):
            self.home.blocks_other_user = True

    @contextlib.contextmanager
    def returning(self, back: Return) -> Iterator[ReturnSide]:
        if self.watch is not None:
            self.watch.is_flushed = True
        try:
            yield ReturnSide(self.home, back)
        finally:
            if back.is_home:
                self.close()
            elif self.watch is not None:
                self.watch.is_flushed = False

    @contextlib.contextmanager
    def ending(self, ended: BodyEnded | None) -> Iterator[None]:
        yield
        if ended is not None and not ended.orphans:
            self.close()

    def close(self) -> None:
        self._departing, self._unwatched = None, {}
        self._stop_search()
        if self.watch is not None:
            self.watch.close()
            self.watch = None

    @property
    def _files(self) -> dict[FileKey, WatchedFile]:
        return {} if self.watch is None else self.watch.files

    @property
    def _wanted(self) -> list[WatchedFile]:
        return [] if self.watch is None else list(self.watch.wanted.values())

    def _watching(self) -> OpenWatch:
        if self.watch is None:
            self.watch = OpenWatch(self.home.work_dir, self._ask_for_recall, self._freeze_body)
            self._update_own()
        return self.watch

    def _update_own(self) -> None:
        if self.watch is not None:
            self.watch.own, self.watch.shared = self.home.own_pids(), self._shared_pids()

    def _shared_pids(self) -> Collection[int]:
        """See `OpenWatch.shared`."""
        return ()

    async def _may_map(self, server: int, file: FileKey, link: str, wanted: RecallWanted) -> bool:
        if (known := self._files.get(file)) and known.is_checked and known.is_writable >= wanted.is_writable:
            return True
        try:
            watched = self._watching().add(file, link, wanted.name, is_writable=wanted.is_writable)
        except OSError as error:
            _log.warning("home.mapping_not_watched", extra={"pid": self.home.pid, "why": str(error)})
            return False
        self._watching().begin_waits(file)
        own = self.home.own_pids() | {server}  # so that its many descriptors are not read
        watched.is_checked = not await asyncio.to_thread(_is_shared, {file: watched}, own)
        if not watched.is_checked and known is None and file in self._files:  # nothing is mapped, so nobody need wait
            self._watching().remove(file)
        return watched.is_checked

    async def _search_writers(self, server: int, mapped: PausingSearch | None) -> None:
        """No event announces a mapping made at home, so look for one from time to time while the job reads files."""
        home = self.home
        await asyncio.sleep(_SEARCH_S)
        while True:
            with contextlib.nullcontext() if mapped is None else mapped.searching():
                found = await asyncio.to_thread(_timed_search, server, home.own_pids(), mapped, home.pid, home.run_dir)
            self._written_outside = found.written_outside
            self._ask_for_recall()
            await asyncio.sleep(max(_SEARCH_S, found.took_s / _SHARE))
            if mapped is not None and not found.has_files:
                await mapped.pause()

    def _stop_search(self) -> None:
        if self._search is not None:
            self._search.cancel()
        self._search, self._written_outside = None, ""

    def _sweep(self) -> None:
        """Stop watching the files that the body has neither open nor mapped any more."""
        self._swept_at = now()
        if self._files and self._departing is None and self._session is not None:
            self._keep_only(_opened_in(self._session))

    def _keep_only(self, opened: Collection[FileKey]) -> None:
        for file in [file for file in self._files if file not in opened]:
            self._watching().remove(file)

    def _freeze_body(self) -> None:
        """In a cycle the file server answers no flush, so the recall's orders wait until its open is let go."""
        if self._session is not None and self._asked is self._session:
            self._is_frozen = True
            self._session.link.post(AwaitRecall(is_on=True), overtakes=True)

    def _ask_for_recall(self) -> None:
        session, wanted = self._session, [one.name for one in self._wanted]
        wanted += filter(None, [self._written_outside])
        if wanted and session is not None and session is not self._asked and self._departing is None:
            self._asked = session
            request = RecallWanted(Cause.MAPPED, self.home.pid, name=wanted[0])
            self.home.recalls.put_nowait((session.link, request, now()))


def _is_shared(files: Mapping[FileKey, WatchedFile], own: Collection[int]) -> bool:
    is_used = is_used_outside({file: one.is_writable for file, one in files.items()}, own)
    return is_used or any(one.is_wanted for one in files.values())


class _Search(NamedTuple):
    written_outside: str
    has_files: bool
    took_s: float


def _timed_search(server: int, own: Collection[int], mapped: PausingSearch | None, pid: int, run_dir: Path) -> _Search:
    began_s, began_ns, files = time.thread_time(), time.time_ns(), data_files([server])
    program = identity(f"/proc/{pid}/exe")  # nobody can write to it while the deputy runs
    has_files = any(file != program and not _is_servers_own(Path(name), run_dir) for file, name in files.items())
    if mapped is not None:
        mapped.publish(writable := mapped_for_writing(), began_ns)
        files = {file: name for file, name in files.items() if file in writable}
    return _Search(written_outside(files, own), has_files, time.thread_time() - began_s)


def _is_servers_own(file: Path, run_dir: Path) -> bool:
    return file.name in (LOCK_NAME, TABLE_NAME) and file.is_relative_to(run_dir)


def _opened_in(session: Session) -> Collection[FileKey]:
    return () if session.file_server_pid is None else open_files(session.file_server_pid)
