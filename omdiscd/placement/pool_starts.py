"""Prepares the start of a pool's workers on hosts, when a pool below `mosrun --wide` announces them."""

import asyncio
import contextlib
import logging
import time
from collections.abc import Callable
from typing import Final

from balancer.starts.lifetimes import Executable, Lifetimes
from balancer.starts.pools import PLANS_MAX
from migrated.catch.describe import owner_of
from migrated.catch.description import JobOwner
from migrated.catch.exec_events import markable
from migrated.linux.procfs import status_fields
from omdiscd.balancing.plugin import Balancing
from omdiscd.io.program_keys import program_of
from omdiscd.migration.recalls import Recalls
from omdiscd.placement.busy_jobs import executable_of, fits_message
from omdiscd.placement.messages import CatchPool, PoolPlanned, StartEvent, ToCatcher
from omprotocol.bounded_dict import BoundedDict
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

log = logging.getLogger(__name__)

POOL_WAIT_S: Final = scaled(2.0)
"""For how long a pool waits for its plan and the links.  A worker whose link is not open then starts at home."""
_PROGRAMS_MAX: Final = 256


class PoolStarts:
    """`open_link` starts a task that opens a link; `send` returns whether the catcher has got the message."""

    def __init__(
        self,
        lifetimes: Lifetimes,
        recalls: Recalls,
        balancing: Balancing,
        open_link: Callable[[JobOwner, int], asyncio.Task[bool]],
        send: Callable[[ToCatcher], bool],
    ) -> None:
        self._lifetimes, self._recalls, self._balancing = lifetimes, recalls, balancing
        self._open_link, self._send = open_link, send
        self._plans: dict[int, asyncio.Future[dict[int, int]]] = {}
        self._keys: BoundedDict[tuple[int, Executable], str] = BoundedDict(_PROGRAMS_MAX)
        """By user and program of the workers that have been placed: what the balancer knows them as."""

    async def prepare(self, parent: int, workers: int) -> int:
        """Returns how many of the workers are meant for hosts, as soon as those can start them."""
        if parent in self._plans or len(self._plans) >= PLANS_MAX:
            return 0
        planned = self._plans[parent] = asyncio.get_running_loop().create_future()
        counts: dict[int, int] = {}
        try:
            with contextlib.suppress(MosixError, OSError):  # it has ended, or the time is up
                async with asyncio.timeout(POOL_WAIT_S):
                    owner, program = owner_of(status_fields(parent)), executable_of(parent).workers
                    if await self._ask_catcher(parent, workers, owner.uid, program):
                        counts = await planned
                        log.info("placement.pool", extra={"pid": parent, "workers": workers, "hosts": str(counts)})
                    if counts:
                        await asyncio.wait([self._open_link(owner, node) for node in counts])
        finally:
            del self._plans[parent]
        return sum(counts.values())

    async def _ask_catcher(self, parent: int, workers: int, uid: int, program: Executable) -> bool:
        if why := self._why_resting(uid, program):
            log.info("placement.pool_at_home", extra={"pid": parent, "why": why})
            return False
        is_possible = program.profile.imports_modules and fits_message(program)
        file = await asyncio.to_thread(markable, program.path) if is_possible else None
        return file is not None and self._send(CatchPool(parent, workers, file, program))

    def _why_resting(self, uid: int, program: Executable) -> str:
        if rest := self._lifetimes.rest_of(uid, program, now := time.monotonic()):
            return rest.why
        return self._recalls.rest(0, 0, now, self._keys.get((uid, program), ""))

    def was_planned(self, message: PoolPlanned) -> None:
        """Take the catcher's answer."""
        if (planned := self._plans.get(message.parent)) is not None and not planned.done():
            planned.set_result(message.workers)

    def was_placed(self, event: StartEvent) -> None:
        """A worker has started on its host."""
        if key := program_of(event.pid):
            self._balancing.note_placed_worker(event.pid, event.node, key)
            self._keys[event.uid, event.program] = key
