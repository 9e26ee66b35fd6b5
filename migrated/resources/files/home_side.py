"""Regular files in the home shim.  A move opens files by path, so their names are checked before it commits."""

import asyncio
import contextlib
import os
import socket
from collections.abc import Iterator
from functools import partial

from migrated.core.deleted_suffix import DELETED
from migrated.core.recall import Cause
from migrated.images.ghost_files import ghost_directories, ghost_inodes
from migrated.linux.clock import now
from migrated.linux.credentials import acting_as
from migrated.mfs.server.mount_watch import MountWatch
from migrated.mfs.server.open_fd_access import Use, served_files, uses_of
from migrated.probe.file_users import mapped_files
from migrated.probe.mounts import kinds_of_mounts
from migrated.resources.files.busy_files import BusyFiles
from migrated.resources.files.final_offsets import apply_final_offsets
from migrated.resources.files.fstatfs_emulation import mount_facts
from migrated.resources.files.kernel_files import KernelFiles
from migrated.resources.files.messages import FilePlan
from migrated.resources.files.originals import Originals
from migrated.resources.files.renamed import FileNames, check_names, names_held, names_served
from migrated.resources.files.return_side import ReturningFiles
from migrated.resources.files.returned_writers import ReturnedWriters
from migrated.resources.files.shared_files import SharedFiles
from migrated.resources.files.written_files import WrittenFiles
from migrated.resources.interface.file_server import FileServerArguments, FileServerPart
from migrated.resources.interface.home import Home, Session
from migrated.resources.interface.home_side import HomeSide, Images, Move
from migrated.resources.interface.return_side import Return, ReturnSide
from migrated.wire.messages import BodyEnded, Dumped, Prepare
from migrated.wire.recall_messages import RecallWanted


class HomeFiles(HomeSide):
    def __init__(self, home: Home) -> None:
        super().__init__(home)
        self._files = SharedFiles(home.pid)
        self._kernel = KernelFiles(home.pid)
        self._written = WrittenFiles(home)
        self._busy = BusyFiles(home)
        self._originals = Originals()
        self._recovered: ReturnedWriters | None = None
        self._names_before: FileNames = set()
        self._ghosts: dict[Session, list[str]] = {}
        """Directories that a restore creates at home for a moment, to open deleted files in them."""

    async def before_freeze(self, source: Session | None, *, is_dumped: bool) -> None:
        if source is None:
            self._kernel.note_ignored(self.home.tree)
        elif is_dumped:
            self._names_before = self._names(source)

    @contextlib.contextmanager
    def holding(self) -> Iterator[None]:
        with contextlib.ExitStack() as held:
            for part in (self._originals, self._kernel, self._files, self._busy):
                held.callback(part.close)
            self._files.take(self.home.tree, self.home.user)
            self._kernel.take(self.home.tree)
            self._written.take()
            self._watch_kept_files()
            yield

    def _watch_kept_files(self) -> None:
        """Those that the deputies keep after the body has closed them: the shared and the mapped ones."""
        shared = {file.key for file in self._files}
        for process in self.home.tree.all_processes:
            for entry in process.descriptors:
                if (entry.device, entry.inode) in shared:
                    self._busy.add_descriptor(process.facts.pid, entry)
        for key, one in mapped_files(process.facts.pid for process in self.home.tree.all_processes).items():
            if one.is_writable and not one.is_semaphore and not one.name.endswith(DELETED):
                self._busy.add(key, one.link, one.name)

    @contextlib.contextmanager
    def serving(self, session: Session) -> Iterator[FileServerPart | None]:
        with self._written.serving(session) as channel, self._following_mounts(session):
            yield FileServerPart(partial(self._for_server, channel), [channel])
        for directory in reversed(self._ghosts.pop(session, [])):
            # Only an interrupted restore leaves one behind.  Act as the user: another node may have chosen the path.
            with contextlib.suppress(OSError), acting_as(self.home.user):
                os.rmdir(directory)

    @contextlib.contextmanager
    def _following_mounts(self, session: Session) -> Iterator[None]:
        def follow() -> None:
            with contextlib.suppress(OSError):  # the server has ended, and so will the session
                if mounts.take_change() and mounts.has_missed_any(session.server):
                    self.home.recalls.put_nowait((session.link, RecallWanted(Cause.MOUNTS, self.home.pid), now()))

        loop = asyncio.get_running_loop()
        with contextlib.closing(MountWatch()) as mounts:
            loop.add_reader(mounts, follow)
            try:
                yield
            finally:
                loop.remove_reader(mounts)

    def _for_server(self, channel: socket.socket) -> FileServerArguments:
        return {"common": self._files.for_server(), "kernel_files": self._kernel.for_server(), "closed_files": channel}

    def describe(self, prepare: Prepare, move: Move) -> None:
        prepare.add(self._files.offsets.watched)
        if move.source is None:
            prepare.add(self._plan(None))
            self._names_before = self._names(None)

    @contextlib.contextmanager
    def restoring(self, prepare: Prepare, move: Move) -> Iterator[None]:
        images = self._with_paths_for_target(move)
        self._ghosts[move.target] = ghost_directories(images)
        if copied := ghost_inodes(images):
            self._originals.keep(self._uses(move.source), copied)
        move.images = self._kernel.with_aliases(images)
        if move.source is not None:
            prepare.add(self._plan(move.dumped))
        with self._written.lending(self.home.pids if move.source is None else [move.source.server]):
            yield
        check_names(self.home.pid, self._names(move.source) - self._names_before, images)

    @contextlib.contextmanager
    def switching(self, session: Session, move: Move | None) -> Iterator[None]:
        self._written.session = session
        yield

    def resume(self) -> None:
        self._written.close_late()
        self._busy.ask_for_recall()

    def needs_polls(self) -> bool:
        return self._kernel.has_files

    def poll(self) -> None:
        if self.home.is_away and self._kernel.is_recall_due(now()):
            self.home.recall_needed.set()

    @contextlib.contextmanager
    def recovering(self, session: Session) -> Iterator[None]:
        with contextlib.closing(ReturnedWriters(self.home.pid, session.file_server_pid)) as writers:
            writers.keep_all()
            self._recovered = writers
            try:
                yield
            finally:
                self._recovered = None

    def returning(self, back: Return) -> contextlib.AbstractContextManager[ReturnSide]:
        side = ReturningFiles(self.home, back, self._files, self._kernel, self._originals, self._recovered)
        return contextlib.closing(side)

    @contextlib.contextmanager
    def ending(self, ended: BodyEnded | None) -> Iterator[None]:
        if ended is not None:
            apply_final_offsets(self.home.tree, self._files, ended.offsets)
        self._files.close()  # or the parent could not lock or execute a file that it has written
        if ended is not None and not ended.orphans and self.home.session is not None:
            self._release(self.home.session)
        yield

    def _release(self, session: Session) -> None:
        """The parent is about to learn of the end, and may then unmount a file system that the job has used."""
        session.release_files()
        self._busy.close_descriptors()

    def _with_paths_for_target(self, move: Move) -> Images:
        if move.source is None:
            return self._files.rewrite_paths_from_home(move.images)
        self._files.reselect_deleted(move.source.server, self.home.user)
        return self._files.rewrite_paths(move.images)

    def _plan(self, dumped: Dumped | None) -> FilePlan:
        files = self._files
        tracked = {key: number for key, number in files.tracked.items() if dumped is None or key in dumped.offsets}
        file_systems = kinds_of_mounts(self.home.pid) | self._kernel.file_systems
        return FilePlan(tracked, files.has_tmpfiles, file_systems, mount_facts())

    def _uses(self, source: Session | None) -> list[Use]:
        if source is None:
            return [use for pid in self.home.pids for use in uses_of(pid)]
        return [use for uses in served_files(source.server).values() for use in uses]

    def _names(self, source: Session | None) -> FileNames:
        """The files that the tree has open or mapped, by the names that they have at home now."""
        if source is None:
            return names_held(one.facts.pid for one in self.home.tree.all_processes)
        return names_served(source.server)
