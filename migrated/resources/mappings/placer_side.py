"""Lets a placed worker map a file shared while all only read it, as pools do with the large arguments of their tasks.

A mapping for writing causes a recall: the jobs of a jail share a file server, so home cannot tell who uses the file.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from migrated.core.recall import Cause
from migrated.linux.cached_stat import stat_cached
from migrated.resources.interface.home import Session
from migrated.resources.interface.home_side import Move
from migrated.resources.interface.placer_side import PlacerSide
from migrated.resources.mappings.home_side import HomeMappings
from migrated.wire.recall_messages import RecallWanted


class PlacerMappings(PlacerSide, HomeMappings):
    @contextlib.contextmanager
    def switching(self, session: Session, move: Move | None) -> Iterator[None]:
        self._session = session
        yield

    async def allows(self, wanted: RecallWanted) -> bool:
        if wanted.cause is not Cause.MAPPING:
            return not wanted.tid and await super().allows(wanted)
        server = self._session.file_server_pid if self._session is not None else None
        if not self.placement.is_worker or wanted.is_writable or server is None:
            return False
        try:
            async with self.found_file(wanted.name, wanted.inode) as link:
                return await self._may_map(server, (stat_cached(link).st_dev, wanted.inode), link, wanted)
        except (OSError, ValueError):  # it has been removed or renamed
            return False
