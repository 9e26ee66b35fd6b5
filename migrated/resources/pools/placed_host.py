"""Semaphores of a placed worker, which opens them on its host.

sem_open(3) ends in an mmap(2) of the semaphore's file.  Home opens that file, and the call returns a substitute.  If
either fails, the call causes a recall, as any mapping of a file for writing does.
"""

import asyncio
import logging
import mmap
import os
from functools import partial
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.core.recall import Cause
from migrated.core.x86 import ERESTARTNOINTR, Call
from migrated.linux.cached_stat import stat_cached
from migrated.linux.seccomp_notify import InterceptedCall, answer, still_waits
from migrated.probe.maps import SEMAPHORE_PREFIX
from migrated.probe.paths import read_path
from migrated.resources.interface.guest_side import Arrival, Guest, GuestSide
from migrated.resources.interface.standing_site import JobSides, StandingSite
from migrated.resources.pools.guest_side import GuestSemaphores
from migrated.resources.pools.messages import SemaphoreOpened, SemaphoresAtHome, SemaphoreWanted
from migrated.resources.pools.semaphores.late_open import return_substitute
from migrated.resources.pools.semaphores.mappings import SEMAPHORE_BYTES
from migrated.wire.messages import Message

_log = logging.getLogger(__name__)
_AS_SEM_OPEN: Final = 0, SEMAPHORE_BYTES, mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_SHARED


def set_up_pools(_: StandingSite) -> JobSides:
    """The kind's `PlacedSetUp`.  Only a worker has a side."""

    def sides(guest: Guest, arrival: Arrival) -> list[GuestSide]:
        return [PlacedSemaphores(guest, arrival)] if arrival.prepare.section(SemaphoresAtHome).serves_queues else []

    return sides


class PlacedSemaphores(GuestSemaphores):
    handles = (*GuestSemaphores.handles, SemaphoreOpened)
    syscalls = (*GuestSemaphores.syscalls, Call.MMAP)

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        self._numbers: dict[int, asyncio.Future[int | None]] = {}
        self._opening = asyncio.Lock()
        """Hooking a process stops all its threads."""
        self._has_failed = False
        guest.cleanup.callback(self.abandon)
        guest.cleanup.callback(self._queues.abandon)

    def handle(self, message: Message) -> None:
        if not isinstance(message, SemaphoreOpened):
            super().handle(message)
        elif message.thread in self._numbers:
            self._numbers.pop(message.thread).set_result(message.semaphore)

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if call.number != Call.MMAP:
            return super().intercept(listener, call)
        if self._has_failed or (wanted := _semaphore_of(call)) is None:
            return False
        self._begin(listener, partial(self._open, call, wanted), "sem_open")
        return True

    async def _open(self, call: InterceptedCall, wanted: SemaphoreWanted, listener: int) -> None:
        arrived = self._numbers[call.tid] = asyncio.get_running_loop().create_future()
        self.guest.link.post(wanted)
        restart = partial(answer, listener, call, ERESTARTNOINTR)
        try:
            if (number := await arrived) is None:
                raise ValueError("home cannot open it")
            async with self._opening:
                await asyncio.to_thread(return_substitute, call.tid, number, restart)
        except ProcessGone:
            return
        except (OSError, ValueError) as error:
            self._has_failed = True
            _log.info("standing.no_semaphore", extra={"pid": self.guest.spec.pid, "why": str(error)})
            if still_waits(listener, call):
                self.guest.recall(listener, call, Cause.SYSTEM_CALL, "open a semaphore")


def _semaphore_of(call: InterceptedCall) -> SemaphoreWanted | None:
    if (*call.words[:2], call.integer(2), call.integer(3)) != _AS_SEM_OPEN or call.words[5]:
        return None
    link = f"/proc/{call.tid}/fd/{call.integer(4)}"
    try:
        path, inode = read_path(link), stat_cached(link).st_ino
    except OSError:  # it has ended, or the descriptor is bad
        return None
    return SemaphoreWanted(call.tid, inode, os.fsencode(path)) if path.startswith(SEMAPHORE_PREFIX) else None
