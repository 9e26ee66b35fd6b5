"""Semaphores in the placer.  A worker has the pipes of its queues at its exec, and opens their semaphores later."""

import logging
import os
from functools import partial
from typing import Final

from migrated.linux.credentials import acting_as
from migrated.resources.interface.home import Session
from migrated.resources.interface.placed_home import PlacerSide
from migrated.resources.pools.home_side import HomeSemaphores
from migrated.resources.pools.messages import SemaphoreOpened, SemaphoreWanted
from migrated.resources.pools.semaphores.semaphore import Semaphore
from migrated.wire.messages import Message

_log = logging.getLogger(__name__)
_SEMAPHORES_MAX: Final = 64
"""Those that the worker has closed count too, since home does not learn of that."""


class PlacerSemaphores(PlacerSide, HomeSemaphores):
    handles = (*HomeSemaphores.handles, SemaphoreWanted)

    @property
    def _is_used(self) -> bool:
        return self.placement.is_worker

    def handle(self, message: Message, session: Session) -> None:
        if isinstance(message, SemaphoreWanted):
            self._spawn(self._answer(message, session), "sem_open")
        elif self._is_used:
            super().handle(message, session)

    async def _answer(self, wanted: SemaphoreWanted, session: Session) -> None:
        number = None
        try:
            async with self.found_file(os.fsdecode(wanted.path), wanted.inode) as link:
                if self._is_used and len(self.semaphores) < _SEMAPHORES_MAX:
                    with acting_as(self.home.user):
                        semaphore = Semaphore(link, partial(self._ready, len(self.semaphores)))
                    self.semaphores[number := len(self.semaphores)] = semaphore
        except (OSError, ValueError) as error:
            _log.info("placer.no_semaphore", extra={"pid": self.home.pid, "why": str(error)})
        session.link.post(SemaphoreOpened(wanted.thread, number))
