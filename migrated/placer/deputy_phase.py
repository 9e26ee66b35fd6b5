"""Gives a placed job the usual deputy, and serves it from then on with the home shim's supervisor, recalls and return.

The body stays in the standing jail.  The only move that it can make is a restore in place.
"""

from __future__ import annotations

import asyncio
import contextlib
from functools import partial

from migrated.catch.group_witness import GroupWitness
from migrated.catch.held import HeldProcess
from migrated.core.commit_states import State
from migrated.core.recall import RULES
from migrated.deputy.remote_calls import reap_child
from migrated.home.become_deputies import begin_serving, make_originals_deputies, record_deputies
from migrated.home.dispatch import HomeDispatcher
from migrated.home.recalls import HomeRecalls
from migrated.home.remote_session import clear_directory
from migrated.home.requests.moves import HomeMoves
from migrated.placer.job_state import JobState
from migrated.placer.recovery import JobRecovery, RecoveringSupervisor
from migrated.wire.messages import REMOTE_CHILDREN, Signal
from migrated.wire.requests import MoveProgress, MoveReport, RejoinRequest, ReportProgress
from omprotocol.reason import NO_REASON, Reason


class DeputyPhase:
    """One job from `begin` on.  Its tasks run in `tasks`.  It holds `returning` during a return."""

    def __init__(
        self, home: JobState, tasks: asyncio.TaskGroup, returning: asyncio.Lock, recovery: JobRecovery
    ) -> None:
        self._home, self._tasks, self._returning = home, tasks, returning
        self._moving = asyncio.Lock()
        self._over = asyncio.Event()
        self._moves = HomeMoves(home, tasks, self._over, RecoveringSupervisor(home, recovery))
        self._recalls = HomeRecalls(home, self._moving, partial(self.bring_home, _no_progress))

    async def begin(self, held: HeldProcess, dispatcher: HomeDispatcher) -> None:
        """Make the deputy.  Blocks for a millisecond or two.  Raises MosixError, OSError."""
        home = self._home
        await home.lock.take(home.work_dir, home.pid)
        home.journal.write(home.record)
        await held.detach()
        await home.at("placer-detached")
        # In a thread, since each injected call waits for a processor.
        record_deputies(home, await asyncio.to_thread(make_originals_deputies, home, None))
        home.remote_children.exist = True
        begin_serving(home)
        if held.witness is not None:
            await _end_witness(home, held.witness)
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

    async def bring_home(self, progress: ReportProgress) -> MoveReport:
        """Restore the job in place.  Raises a MosixError that says where it is."""
        async with self._moving, self._returning:
            try:
                return await self._moves.carry_out(RejoinRequest(), progress, is_recall=True)
            finally:
                if self._home.state is State.HOME:
                    self._over.set()

    @property
    def why_recalled(self) -> Reason:
        """The cause of the recall; NO_REASON if the job was brought home on request."""
        if (wanted := self._recalls.last_wanted) is None:
            return NO_REASON
        return Reason(RULES[wanted.cause].text.format(name=wanted.name))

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
        home.lock.release()
        if home.channel is not None:
            home.channel.close()


async def _end_witness(home: JobState, witness: GroupWitness) -> None:
    """The proxy child has taken over.  Pass on what the group has got since the held process was detached."""
    assert home.session is not None
    assert home.deputy is not None
    for signo in witness.take_all():
        home.session.link.post(Signal(signo, b"", pid=REMOTE_CHILDREN))
    if witness.pid:
        await witness.end()
        reap_child(home.pid, home.deputy, witness.pid)


async def _no_progress(_: MoveProgress) -> None:
    """Nobody follows this move."""
