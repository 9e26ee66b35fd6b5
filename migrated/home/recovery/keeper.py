"""Looks after a job between two moves: takes its recovery points, and starts a recovery when its host is lost."""

import asyncio
import contextlib
import logging
import math
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from typing import Final

from migrated.core.lease import certain_after_s, renew_after_s
from migrated.core.reasons.losing import WhyLost
from migrated.core.recovery.terms import TOLD_AFTER_S
from migrated.home.dispatch import HomeDispatcher
from migrated.home.recovery.host_points import HostPoints
from migrated.home.recovery.notices import announce_wait, home_pids
from migrated.home.recovery.obstacles import reason_of
from migrated.home.state import HomeState
from migrated.linux.clock import now
from migrated.wire.link import LinkLost
from migrated.wire.request_socket import send_request
from migrated.wire.requests import MoveReport, RecoverRequest
from omprotocol import control
from omprotocol.errors import MosixError
from omprotocol.paths import Paths
from omprotocol.reason import Reason
from omprotocol.rhythm import until_beat_s
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
_POLL_S, _HOLDING_POLL_S = 0.25, 0.02
_RETRY_S: Final = 2.0
_DAEMON_TIMEOUT_S: Final = scaled(60.0)
_WITHOUT_DAEMON: Final = frozenset({"no-daemon", "bad-answer", "timeout", "unknown-verb", "not-away"})


class PointKeeper:
    """Serves one stay on a host.  Within `unsupervised`, no signal is forwarded and no event of the body is handled.

    `recover` has the job recovered, which cancels `run`.  It raises MosixError.
    """

    def __init__(
        self,
        home: HomeState,
        dispatcher: HomeDispatcher,
        unsupervised: Callable[[], AbstractAsyncContextManager[None]],
        recover: Callable[[], Awaitable[None]],
    ) -> None:
        assert home.session is not None
        self._home = home
        self._link, self._pages_lock = home.session.link, home.session.pages_lock
        self._recover = recover
        self.dispatcher = dispatcher
        self._unsupervised = unsupervised
        self._points = HostPoints(home, home.session, dispatcher)
        self._waiting_since_s = math.inf
        self._retry_s = 0.0
        self._has_checked = self._has_told = False

    async def run(self) -> None:
        """Serve until cancelled.  The body is then running, or stopped by its lease only, and is not tracked."""
        home = self._home
        try:
            while home.is_away and not self.dispatcher.has_body_ended:
                home.points.wanted.clear()
                silent_s = self._silent_s()
                if self._is_host_lost(silent_s):
                    await self._ask_for_recovery()
                elif silent_s >= TOLD_AFTER_S:
                    await self._check_ahead()
                elif self._is_in_touch:
                    self._void_if_signal_survived()
                    home.points.follow_logs(home.lease.answered_at_s, home.description.usage)
                    if home.points.is_due() and not self._pages_lock.locked():
                        async with self._pages_lock:
                            await self._take_point()
                await self._until_poll()
        finally:
            self._points.end()

    async def _until_poll(self) -> None:
        """A silent host and any output end the idle state, so that only a point can be late, by one renewal."""
        home = self._home
        if home.idle.is_idle and self._is_in_touch and not home.points.is_holding:
            await home.idle.next_check()
            return
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._pause_s):
                await home.points.wanted.wait()

    @property
    def _pause_s(self) -> float:
        points = self._home.points
        is_urgent = points.is_holding and points.schedule is not None and points.schedule.is_allowed(now() + _POLL_S)
        return _HOLDING_POLL_S if is_urgent else until_beat_s(_POLL_S)

    @property
    def _is_in_touch(self) -> bool:
        return self._link.is_connected and not (self._home.is_waiting or self.dispatcher.lost.is_set())

    def _silent_s(self) -> float:
        """Silence counts from when it is noticed: after home has been suspended, the host has yet to be heard."""
        home = self._home
        if not home.is_waiting:
            self._waiting_since_s = math.inf
            if not (self._link.is_closed or self.dispatcher.is_stuck):
                self._has_checked = self._has_told = False
        else:
            self._waiting_since_s = min(self._waiting_since_s, now())
        return now() - self._waiting_since_s + home.spec.lease_s

    def _is_host_lost(self, silent_s: float) -> bool:
        home = self._home
        if home.lease.answered_at_s <= home.points.young_until_s and home.lease.certainly_stopped(now()):
            return True
        if self.dispatcher.is_stuck:
            return True
        patience_s = home.points.terms.patience_s(certain_after_s(home.spec.lease_s))
        return self.dispatcher.lost.is_set() or silent_s >= patience_s or home.lease.certainly_gone(now())

    def _void_if_signal_survived(self) -> None:
        """A recovery would take it for a signal that ends the job.  A new point no longer has it in its log."""
        home = self._home
        signals = () if (point := home.points.point) is None else point.ending_signals()
        if any(home.lease.answered_at_s > one.sent_s + renew_after_s(home.spec.lease_s) for one in signals):
            home.points.void(WhyLost.VOID_SIGNAL())

    async def _check_ahead(self) -> None:
        """Find out before the recovery is due whether it would be refused."""
        home = self._home
        if not self._has_checked and home.points.point is not None and home.session and home.session.undo:
            self._has_checked = True
            await home.session.undo.why_no_rollback(home.session.job, home_pids(home))  # a lasting reason voids it
        if why := self._why_waiting:
            self._tell(why)

    @property
    def _why_waiting(self) -> Reason:
        """A signal that ends the job needs no consent: the attempt to recover it delivers that instead."""
        points = self._home.points
        if (point := points.point) is not None and points.needs_consent and not point.ending_signals():
            return WhyLost.RECOVERY_INEXACT()
        return points.why_none

    def _tell(self, why: Reason) -> None:
        """A job without a point does not wait for a body that is gone."""
        is_gone = self._link.is_closed or self.dispatcher.lost.is_set()
        if not (self._has_told or (is_gone and self._home.points.point is None)):
            self._has_told = True
            announce_wait(self._home, why)

    async def _take_point(self) -> None:
        home, began_s = self._home, now()
        schedule = home.points.schedule
        assert schedule is not None
        taking = asyncio.create_task(self._store_point(), name="recovery point")
        try:
            while not taking.done():
                await asyncio.wait({taking}, timeout=_POLL_S)
                if not taking.done() and (home.is_waiting or self.dispatcher.has_body_ended):
                    raise LinkLost("the host does not answer")
            taking.result()
        except Exception as error:
            await _cancel(taking)
            self._points.end()
            why = reason_of(error)
            if self._is_in_touch:  # or the reason would be the loss itself
                home.points.fail(why)
            schedule.note_failure(now(), min(now() - began_s, home.spec.lease_s))
        else:
            schedule.note_point(now(), now() - began_s)
        finally:
            await _cancel(taking)

    async def _store_point(self) -> None:
        await self._points.prepare()
        if self.dispatcher.has_body_ended or not self._home.is_away:
            return
        async with self._unsupervised():
            try:
                await self._points.take()
            except BaseException:
                self._points.end()
                raise
            finally:
                self._home.resume()

    @property
    def _can_wait_for_user(self) -> bool:
        """A host that has been removed must not keep a file server for so long."""
        home = self._home
        assert home.session is not None
        return not (home.lease.certainly_gone(now()) or home.session.fence.is_closed)

    async def _ask_for_recovery(self) -> None:
        """A request that is carried out cancels this task."""
        home = self._home
        if home.points.needs_consent and not self._can_wait_for_user:
            home.points.void(WhyLost.RECOVERY_INEXACT())
        if why := self._why_waiting:
            self._tell(why)
        elif now() >= self._retry_s:
            self._retry_s = now() + _RETRY_S
            try:
                await self._recover()
            except MosixError as error:
                if WhyLost.RECOVERY_NO_MEMORY.is_among(error.causes):
                    self._tell(WhyLost.RECOVERY_NO_MEMORY())


async def recover_by_daemon(home: HomeState) -> None:
    """Ask the daemon, so that it knows where the job is, or else the home shim itself.  Raises MosixError."""
    try:
        arguments = "recover", {"pid": home.pid}, None, _DAEMON_TIMEOUT_S, Paths(run_dir=home.run_dir)
        await asyncio.to_thread(control.request, *arguments)
    except MosixError as error:
        _log.info("recovery.not_by_daemon", extra={"pid": home.pid, "why": error.message})
        if error.code not in _WITHOUT_DAEMON:
            raise
        await send_request(home.work_dir, RecoverRequest(), MoveReport)


async def _cancel(task: asyncio.Task[None]) -> None:
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
