"""Lets a placed worker map a file shared while all only read it, as pools do with the large arguments of their tasks.

A mapping for writing causes a recall: the jobs of a jail share a file server, so home cannot tell who uses the file.
For the same reason, an open for writing by any of the placer's jobs recalls all that have mapped the file.
"""

import asyncio
import contextlib
import logging
import os
from collections.abc import Collection, Iterator, Mapping
from functools import partial
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.core.recall import Cause
from migrated.inplace.restore_tree import TreeRestore
from migrated.linux.cached_stat import stat_cached
from migrated.probe.fds import read_descriptors
from migrated.probe.file_users import FileKey, mapped_files
from migrated.resources.interface.home import Home, Session
from migrated.resources.interface.home_side import Move
from migrated.resources.interface.placed_home import PlacerSide
from migrated.resources.interface.return_side import Return, ReturnSide
from migrated.resources.mappings.home_side import HomeMappings
from migrated.resources.mappings.wait_cycles import WaitCycles
from migrated.wire.recall_messages import RecallWanted

_log = logging.getLogger(__name__)
_POLL_S: Final = 0.05


class PlacerMappings(PlacerSide, HomeMappings):
    @contextlib.contextmanager
    def switching(self, session: Session, move: Move | None) -> Iterator[None]:
        self._session = session
        yield

    @contextlib.contextmanager
    def returning(self, back: Return) -> Iterator[ReturnSide]:
        lists = WaitCycles(self.home.work_dir)
        with super().returning(back), lists.returning([state.pid for state in back.states]):
            yield _Returning(self.home, back, lists)

    def _shared_pids(self) -> Collection[int]:
        return (os.getpid(),)

    async def allows(self, wanted: RecallWanted) -> bool:
        if wanted.cause is not Cause.MAPPING:
            return not wanted.tid and await super().allows(wanted)
        server = self._session.file_server_pid if self._session is not None else None
        if not self.placement.is_worker or wanted.is_writable or server is None:
            return False
        try:
            async with self.found_file(wanted.name, wanted.inode) as link:
                return await self._may_map(server, (stat_cached(link).st_dev, wanted.inode), link, wanted)
        except OSError, ValueError:  # it has been removed or renamed
            return False


class _Returning(ReturnSide):
    """Keeps the restored job stopped for as long as its opens would have waited at home."""

    def __init__(self, home: Home, back: Return, lists: WaitCycles) -> None:
        super().__init__(home, back)
        self._lists = lists
        self._restore: TreeRestore | None = None

    def fill(self, restore: TreeRestore, groups: Collection[int]) -> None:
        self._restore = restore

    def let_go(self) -> None:
        assert self._restore is not None
        if self._must_wait(self._restore):
            _log.info("placer.waits_for_mappers", extra={"pid": self.home.pid})
            self._restore.is_kept_stopped = True
            self.home.linger(partial(self._run_later, self._restore))

    def _must_wait(self, restore: TreeRestore) -> bool:
        files = self._lists.let_through_by_others()
        return bool(files) and any(_conflicts(pid, files) for pid in restore.deputies)

    async def _run_later(self, restore: TreeRestore) -> None:
        """The wait ends with the other recalls, which have their own limits."""
        try:
            while restore.detach_killed() and self._must_wait(restore):
                await asyncio.sleep(_POLL_S)
        finally:
            restore.detach()


def _conflicts(pid: int, files: Mapping[FileKey, bool]) -> bool:
    """Whether the process can write to one of the files, or uses one that is written elsewhere, as `files` tells."""
    uses = [(file, one.is_writable) for file, one in mapped_files([pid]).items()]
    with contextlib.suppress(ProcessGone):
        uses += [((one.device, one.inode), one.access != os.O_RDONLY) for one in read_descriptors(pid)]
    return any(file in files and (writes or files[file]) for file, writes in uses)
