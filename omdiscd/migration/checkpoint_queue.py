"""Decides when a save or a check may begin.

A save needs its job to get a processor hundreds of times.  Dozens of saves at once, beside dozens of computing jobs,
run into their deadlines.  So checks and the saves of a shutdown take turns, and at a shutdown a waiting job is paused.
"""

import asyncio
import contextlib
import logging
import os
from collections.abc import AsyncIterator
from pathlib import Path
from weakref import WeakValueDictionary

from migrated.checkpoint.saving.hidden_end import is_shutting_down
from migrated.core.errors import ProcessGone
from migrated.daemon.suspensions import Suspensions
from migrated.probe.status import descendants, state_of
from migrated.wire.requests import AfterSave
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

log = logging.getLogger(__name__)
_AT_ONCE = max(8, os.cpu_count() or 1)
"""For each user, so that nobody can hold up the jobs of another."""
_PAUSE_S, _POLL_S = scaled(300.0), 0.5


class SaveQueue:
    """Also keeps the saves of one job apart: its user cannot know when its saver checks it."""

    def __init__(self, holds: Suspensions, run_dir: Path) -> None:
        self._holds, self._run_dir = holds, run_dir
        self._of_job: WeakValueDictionary[int, asyncio.Lock] = WeakValueDictionary()
        self._of_user: WeakValueDictionary[int, asyncio.Semaphore] = WeakValueDictionary()

    def is_saving(self, pid: int) -> bool:
        """Whether a save or a check of this job has its turn."""
        return (lock := self._of_job.get(pid)) is not None and lock.locked()

    @contextlib.asynccontextmanager
    async def turn(self, pid: int, uid: int, then: AfterSave) -> AsyncIterator[None]:
        """No process of the job is paused in the context.  Raises MosixError `not-now` for a check that can wait."""
        slots = self._of_user.setdefault(uid, asyncio.Semaphore(_AT_ONCE))
        async with contextlib.AsyncExitStack() as held:
            if then == "check" or is_shutting_down(self._run_dir):
                await held.enter_async_context(slots)
            await held.enter_async_context(self._of_job.setdefault(pid, asyncio.Lock()))
            paused = {pid, *await asyncio.to_thread(descendants, pid)} & self._holds.pids()
            if then == "check" and (paused or is_shutting_down(self._run_dir)):
                raise MosixError("not-now", f"Process {pid} is paused, or is about to be saved.", 255)
            await asyncio.gather(*map(self._holds.resume, paused))
            yield

    async def pause_during_shutdown(self, jobs: list[int]) -> None:
        """Pause the computing processes of each job until its turn.  Returns when all these pauses have ended."""
        if len(jobs) <= _AT_ONCE or not is_shutting_down(self._run_dir):
            return
        computing = await asyncio.to_thread(lambda: {job: _computing(job) for job in jobs})
        pids = [pid for job in jobs if not self.is_saving(job) for pid in computing[job]]
        pauses = asyncio.gather(*map(self._pause, pids))
        try:
            while not pauses.done() and is_shutting_down(self._run_dir):
                await asyncio.wait([pauses], timeout=_POLL_S)
        finally:
            await asyncio.gather(*map(self._holds.resume, pids), pauses)

    async def _pause(self, pid: int) -> None:
        try:
            await self._holds.suspend(pid, _PAUSE_S)
        except MosixError as error:  # it only takes processor time from the saves
            log.debug("checkpoint.not_paused", extra={"pid": pid, "why": error.message})


def _computing(root: int) -> list[int]:
    with contextlib.suppress(ProcessGone):
        return [pid for pid in (root, *descendants(root)) if state_of(pid) == "R"]
    return []
