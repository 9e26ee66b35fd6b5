"""Gives a placed job the usual deputy, and serves it from then on with the home shim's code.

The body stays in the standing jail.  It gets recovery points there, and its only move is a restore in place.

The jobs of one host share one port for pages, so they take turns with their points and returns.  A job gets no point
while a file that it has open or mapped is locked by any job of that host.
"""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator
from functools import partial
from typing import Final

from migrated.catch.group_witness import GroupWitness
from migrated.catch.held import HeldProcess
from migrated.core.commit_states import State
from migrated.core.reasons.placing import HOST_LOST
from migrated.core.reasons.returning import WhyNotBack
from migrated.core.recall import placed_reason
from migrated.deputy.remote_calls import reap_child
from migrated.home.become_deputies import begin_serving, make_originals_deputies, record_deputies
from migrated.home.dispatch import HomeDispatcher
from migrated.home.recalls import HomeRecalls
from migrated.home.remote_session import clear_directory
from migrated.home.requests.moves import HomeMoves
from migrated.linux.clock import now
from migrated.placer.job_state import JobState
from migrated.wire.link import LinkLost
from migrated.wire.messages import REMOTE_CHILDREN, Signal
from migrated.wire.requests import MoveReport, RejoinRequest, ReportProgress
from omprotocol.errors import MosixError
from omprotocol.peer import no_progress
from omprotocol.reason import NO_REASON, Reason

_log = logging.getLogger(__name__)
_POLL_S: Final = 0.1


class DeputyPhase:
    """One job from `begin` on.  Its tasks run in `tasks`."""

    def __init__(self, home: JobState, tasks: asyncio.TaskGroup) -> None:
        assert home.session is not None
        self._home, self._session, self._tasks = home, home.session, tasks
        self._moving = asyncio.Lock()
        self._over = asyncio.Event()
        self.is_recovering_from_loss = False
        self._moves = HomeMoves(home, tasks, self._over, self._recover_for_keeper)
        self._recalls = HomeRecalls(home, self._moving, partial(self.bring_home, no_progress))

    async def begin(self, held: HeldProcess, dispatcher: HomeDispatcher) -> None:
        """Make the deputy.  Blocks for a millisecond or two.  Raises MosixError, OSError."""
        home = self._home
        await home.lock.take(home.work_dir, home.pid)
        home.journal.write(home.record)
        if not home.originals.is_root_killed:  # otherwise its witness is the deputy already
            await held.detach()
            await home.at("placer-detached")
            # In a thread, since each injected call waits for a processor.
            record_deputies(home, await asyncio.to_thread(make_originals_deputies, home, None))
        home.remote_children.exist = True
        if witness := None if home.originals.is_root_killed else held.witness:
            _replace_witness(home, witness)
        begin_serving(home)
        if witness is not None and witness.pid:
            assert home.originals.deputy is not None
            await witness.end()
            reap_child(home.pid, home.originals.deputy, witness.pid)
        self._moves.adopt(dispatcher)

    async def until_over(self) -> None:
        """Serve until the process has ended or runs at home."""
        recalling = self._tasks.create_task(self._recalls.run(), name="recalls")
        try:
            await self._over.wait()
            async with self._moving:
                pass
        finally:
            recalling.cancel()

    async def bring_home(self, progress: ReportProgress, *, may_be_inexact: bool = False) -> MoveReport:
        """Restore the job in place, or recover it if its host is lost.  Raises a MosixError that says where it is."""
        async with self._one_move():
            try:
                return await self._rejoin(progress)
            except MosixError as error:
                needs_new_start = WhyNotBack.WIDER_REGISTERS.is_among(error.causes)
                while self._can_recover and self._home.is_waiting and not self._is_host_lost:
                    await asyncio.sleep(_POLL_S)
                if not (self._can_recover and (needs_new_start or self._is_host_lost)):
                    raise
            return await self._recover_now(progress, may_be_inexact=may_be_inexact)

    async def _rejoin(self, progress: ReportProgress) -> MoveReport:
        """Gives up as soon as the job can be recovered instead."""

        async def restore() -> MoveReport:
            async with self._session.pages_lock:
                pass  # a point of this job is not broken off, since the host would go on using the port
            return await self._moves.carry_out(RejoinRequest(), progress, is_recall=True)

        restoring = asyncio.create_task(restore(), name="return")
        try:
            while not (await asyncio.wait({restoring}, timeout=_POLL_S))[0]:
                if self._is_host_lost and self._can_recover:
                    raise LinkLost("the host does not answer")
            return restoring.result()
        finally:
            restoring.cancel()
            await asyncio.gather(restoring, return_exceptions=True)

    @property
    def _is_host_lost(self) -> bool:
        return self._session.link.is_closed or self._home.lease.certainly_stopped(now())

    @property
    def _can_recover(self) -> bool:
        return self._home.state in (State.AWAY, State.RETURNING) and self._home.points.point is not None

    async def _recover_for_keeper(self) -> None:
        """In a task of its own, since the recovery cancels the keeper."""
        await asyncio.shield(self._tasks.create_task(self._recover(), name="recovery"))

    async def _recover(self) -> None:
        async with self._one_move():
            try:
                if self._can_recover and self._is_host_lost:
                    await self._recover_now(no_progress)
            except MosixError as error:
                _log.info("placer.not_recovered", extra={"pid": self._home.pid, "why": error.message})

    async def _recover_now(self, progress: ReportProgress, *, may_be_inexact: bool = False) -> MoveReport:
        self.is_recovering_from_loss = self._is_host_lost
        try:
            return await self._moves.recover(progress, may_be_inexact=may_be_inexact)
        except BaseException:
            self.is_recovering_from_loss = False
            raise

    @contextlib.asynccontextmanager
    async def _one_move(self) -> AsyncIterator[None]:
        async with self._moving:
            try:
                yield
            finally:
                if self._home.state is State.HOME:
                    self._over.set()

    @property
    def why_recalled(self) -> Reason:
        """The recall's reason, whose code is its `Cause`; NO_REASON if the job was brought home on request."""
        if self.is_recovering_from_loss:
            return HOST_LOST
        if (wanted := self._recalls.last_wanted) is None:
            return NO_REASON
        return placed_reason(wanted.cause, wanted.name)

    def close(self) -> None:
        """Release what a new shim for this process would need."""
        home = self._home
        if not home.lock.is_taken:
            return  # they are another shim's
        with contextlib.suppress(OSError):
            home.journal.remove(home.pid)
        clear_directory(home.work_dir / "images")
        if home.state is State.HOME:
            home.close_resources()  # or the next shim would take this one for another reader of the input
        home.originals.descendants.close()
        home.lock.release()
        if home.originals.channel is not None:
            home.originals.channel.close()


def _replace_witness(home: JobState, witness: GroupWitness) -> None:
    """Start the proxy child, and pass on what the group has got since the held process was detached.

    This must precede the signals that the job sends to its own group, since its children get those on the host.
    """
    assert home.session is not None
    home.remote_children.ensure_proxy()
    for signo in witness.take_all():
        home.session.link.post(Signal(signo, b"", pid=REMOTE_CHILDREN))
