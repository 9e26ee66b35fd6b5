"""Carries out a request to move: chooses among the moves out, on and back, and retries.

Between two moves it runs the supervisor of the body, and the keeper of its recovery point.
"""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial

from migrated.core.commit_states import State
from migrated.core.reasons.staying import Why, is_transient
from migrated.home.dispatch import GuestFailed, HomeDispatcher
from migrated.home.migrate_back import migrate_back
from migrated.home.migrate_on import migrate_on, prepare_onward
from migrated.home.migrate_out import NotNow, migrate_out_once
from migrated.home.precopy import precopy_back, resuming_on_failure
from migrated.home.recovery.keeper import PointKeeper, recover_by_daemon
from migrated.home.recovery.recover import recover
from migrated.home.requests.retries import Retries, RetryRule
from migrated.home.requests.save import save_tree
from migrated.home.reservation import cancelling_on_failure, offering_early
from migrated.home.state import HomeState, HostSession
from migrated.home.supervise import Supervisor
from migrated.inplace.deputy_memory import DeputyMemory
from migrated.resources.interface.errors import NotInPlace, Pinned
from migrated.wire.link import LinkLost
from migrated.wire.requests import (
    Destination,
    HomeRequest,
    MoveReport,
    MovingRequest,
    RecoverRequest,
    RejoinRequest,
    ReportProgress,
    SaveRequest,
)
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
_ANSWER_S = scaled(2.0)
_RULES = (
    RetryRule(NotNow, times=9, wait_s=0.1),
    RetryRule(
        MosixError,
        times=4,
        wait_s=0.02,
        only_if=is_transient,
    ),
    RetryRule(Pinned, times=30, wait_s=scaled(5.0)),
)
_RETURN_RULE = RetryRule(NotInPlace, times=12, wait_s=0.1)
"""Many obstacles are brief.  The attempts outlast a GracePeriod, after which a return removes some of the others."""


class HomeMoves:
    """The moves of one tree.  Its tasks run in `tasks`; `over` is set when the supervisor has seen the tree end.

    The keeper calls `ask_for_recovery` when the host is lost.  By default that asks the daemon.
    """

    def __init__(
        self,
        home: HomeState,
        tasks: asyncio.TaskGroup,
        over: asyncio.Event,
        ask_for_recovery: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        self._home = home
        self._tasks = tasks
        self._over = over
        self._ask_for_recovery = ask_for_recovery or partial(recover_by_daemon, home)
        self._supervisor = Supervisor(home)
        self._supervising: asyncio.Task[None] | None = None
        self._dispatcher: HomeDispatcher | None = None
        self._keeper: PointKeeper | None = None
        self._keeping: asyncio.Task[None] | None = None

    @property
    def is_supervising(self) -> bool:
        """Whether the supervisor runs."""
        return self._supervising is not None and not self._supervising.done()

    @property
    def has_body_ended(self) -> bool:
        """Whether the body has ended without orphans, while its deputy lives on until the last output is read."""
        ended = None if self._dispatcher is None else self._dispatcher.ended
        return self._home.state is State.AWAY and ended is not None and not ended.orphans

    def adopt(self, dispatcher: HomeDispatcher) -> None:
        """Serve a body that has reached its host without a move, and has a deputy by now."""
        self._dispatcher = dispatcher
        self._start_supervisor()
        self._start_keeper()

    async def recover(self, progress: ReportProgress, *, may_be_inexact: bool) -> MoveReport:
        """Recover the tree from its point, without asking its host.  Otherwise like `carry_out`."""
        await self._stop_keeper()
        try:
            return await self._recover(progress, may_be_inexact=may_be_inexact)
        finally:
            self._start_keeper()

    async def carry_out(self, request: MovingRequest, progress: ReportProgress, *, is_recall: bool) -> MoveReport:
        """Make the requested move.  One call at a time.  Raises a MosixError that says where the process is."""
        await self._stop_keeper()
        try:
            report = await self._carry_out(request, progress, is_recall=is_recall)
        except MosixError:
            is_return = isinstance(request, HomeRequest | RejoinRequest)
            if not is_return or (recovered := await self._recover_instead(progress)) is None:
                raise
            report = recovered
        finally:
            self._start_keeper()
        self._home.failed_recalls.clear()
        return report

    async def _recover_instead(self, progress: ReportProgress) -> MoveReport | None:
        """A job whose recall has failed, or whose host is stuck, may come home from its point.

        If that is refused, its body lives on.
        """
        home, session, dispatcher = self._home, self._home.session, self._dispatcher
        if dispatcher is not None:
            await dispatcher.until_resumed()
        must_leave = (home.failed_recalls and not home.is_waiting) or (dispatcher is not None and dispatcher.is_stuck)
        has_point = home.points.point is not None and not home.points.needs_consent
        has_body = home.is_away and not self.has_body_ended
        if not (must_leave and has_point and has_body) or session is None or session.link.is_closed:
            return None
        home.is_given_up = True
        try:
            return await self._recover(progress, may_be_inexact=False)
        except MosixError as refusal:
            _log.info("home.not_recovered", extra={"pid": home.pid, "why": refusal.message})
            home.is_given_up = session.link.is_closed
            return None

    async def _carry_out(self, request: MovingRequest, progress: ReportProgress, *, is_recall: bool) -> MoveReport:
        home = self._home
        home.request.begin(is_recall=is_recall)
        if isinstance(request, SaveRequest):
            return await save_tree(home, request)
        if isinstance(request, RecoverRequest):
            if not await self._host_answers():
                return await self._recover(progress, may_be_inexact=request.may_be_inexact)
            request = RejoinRequest()
        if isinstance(request, HomeRequest | RejoinRequest):
            return await Retries(_RETURN_RULE, *_RULES).run(lambda: self._in_place(progress))
        home.request.hints, destination = request.hints, request.destination
        async with offering_early(home, destination) if home.state is State.LOCAL else contextlib.nullcontext():
            return await Retries(*_RULES).run(lambda: self._move(destination, progress))

    async def _move(self, destination: Destination, progress: ReportProgress) -> MoveReport:
        if self._home.state is not State.LOCAL:
            return await self._move_on(destination, progress)
        report = await migrate_out_once(self._home, destination, self._dispatch, progress)
        report.members = self._home.originals.descendants.start_ticks
        self._start_supervisor()
        return report

    async def _move_on(self, destination: Destination, progress: ReportProgress) -> MoveReport:
        old = self._current_dispatcher()
        reservation, rounds = await prepare_onward(self._home, destination, old, progress)
        async with cancelling_on_failure(self._home.spec, reservation), resuming_on_failure(old):
            self._current_dispatcher()  # the process may have ended meanwhile
        await self._stop_supervisor()
        try:
            with self._home.settings.held():
                report = rounds.add_to(await migrate_on(self._home, reservation, old, self._dispatch, progress))
        except BaseException:
            self._dispatcher = old
            self._start_supervisor()
            raise
        report.members = self._home.originals.descendants.start_ticks
        self._start_supervisor()
        return report

    async def _in_place(self, progress: ReportProgress) -> MoveReport:
        """One attempt.  Other placed jobs get the port for pages in between: the obstacle may be waiting for them."""
        async with contextlib.nullcontext() if self._home.session is None else self._home.session.pages_lock:
            return await self._restore_in_place(progress)

    async def _restore_in_place(self, progress: ReportProgress) -> MoveReport:
        home, dispatcher = self._home, self._current_dispatcher()
        with contextlib.ExitStack() as cleanup, DeputyMemory(home.originals.inherited) as memory:
            cleanup.callback(setattr, home.request, "fills_deputies", False)
            async with resuming_on_failure(dispatcher):
                rounds = await precopy_back(home, dispatcher, memory, progress)
                self._current_dispatcher()  # the process may have ended meanwhile
            await self._stop_supervisor()
            try:
                report = await migrate_back(home, dispatcher, memory, progress, cleanup)
            except BaseException as error:
                self._start_supervisor()
                if isinstance(error, GuestFailed) and Why.ALL_ENDED.is_among(error.causes):
                    self._supervisor.orphans_stay.set()
                raise
            if dispatcher.ended is not None:
                await self._supervisor.end_after_return(dispatcher.ended)
        return rounds.add_to(report)

    async def _host_answers(self) -> bool:
        home, dispatcher = self._home, self._dispatcher
        if not home.is_away or home.session is None or dispatcher is None or dispatcher.has_body_ended:
            return True  # the move home says what is the matter
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_ANSWER_S):
                if not (home.is_waiting or dispatcher.is_stuck):
                    await home.session.link.delivered()
                    return not home.session.link.is_closed
        return False

    async def _recover(self, progress: ReportProgress, *, may_be_inexact: bool) -> MoveReport:
        async with self._unsupervised():
            self._home.request.is_recall = True  # so it cannot be called off
            return await recover(self._home, progress, may_be_inexact=may_be_inexact)

    def _current_dispatcher(self) -> HomeDispatcher:
        if self._home.state is not State.AWAY or self._dispatcher is None:
            raise MosixError("at-home", f"Process {self._home.pid} is at home already.", 255)
        if self._home.is_waiting:
            text = f"Process {self._home.pid} waits on node {self._home.record.node}, which cannot be reached"
            raise MosixError("waiting", f"{text}; it goes on by itself when the network is back.", 255)
        if self._dispatcher.lost.is_set():
            raise LinkLost(self._dispatcher.why_lost)
        return self._dispatcher

    def _dispatch(self, session: HostSession) -> HomeDispatcher:
        dispatcher = HomeDispatcher(self._home, session)
        self._tasks.create_task(dispatcher.run(), name=f"dispatcher with node {session.destination.node}")
        self._dispatcher = dispatcher
        return dispatcher

    def _start_supervisor(self) -> None:
        assert self._dispatcher is not None
        self._supervising = self._tasks.create_task(self._supervise(self._dispatcher), name="away")

    async def _supervise(self, dispatcher: HomeDispatcher) -> None:
        await self._supervisor.run(dispatcher)
        if self._keeping is not None:
            self._keeping.cancel()
        self._over.set()

    @contextlib.asynccontextmanager
    async def _unsupervised(self) -> AsyncIterator[None]:
        try:
            await self._stop_supervisor()
            yield
        finally:
            if self._home.state is not State.HOME:
                self._start_supervisor()

    def _start_keeper(self) -> None:
        home, dispatcher = self._home, self._dispatcher
        if home.is_away and dispatcher is not None:
            if self._keeper is None or self._keeper.dispatcher is not dispatcher:
                self._keeper = PointKeeper(home, dispatcher, self._unsupervised, self._ask_for_recovery)
            self._keeping = self._tasks.create_task(self._keeper.run(), name="recovery points")

    async def _stop_keeper(self) -> None:
        if self._keeping is not None:
            self._keeping.cancel()
            await asyncio.wait({self._keeping})
            self._keeping = None

    async def _stop_supervisor(self) -> None:
        if self._supervising is not None:
            self._supervising.cancel()
            await asyncio.wait({self._supervising})
            self._supervising = None
