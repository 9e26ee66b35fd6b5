"""Recovers a placed job whose host is lost: fences it, undoes what it has done, and starts its program at home.

The fence is the job's own, since other jobs on the link may have no valid point and must be able to go on.  All its
effects pass through home, where the file server refuses its changes and its link is closed.  A silent host has also
frozen it by then, and kills it when it learns of the closed link.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
from collections.abc import Callable, Iterator

from migrated.core.commit_states import State
from migrated.core.errors import ProcessGone
from migrated.core.lease import certain_after_s
from migrated.core.reasons.losing import WhyLost
from migrated.core.recovery.outlook import LossOutlook
from migrated.core.recovery.terms import TOLD_AFTER_S, UNPROTECTED_S, YOUNG_S, RecoveryTerms
from migrated.deputy.create import Deputy
from migrated.deputy.restart import restart_program
from migrated.home.recovery.notices import (
    announce_recovery,
    announce_rollback,
    announce_wait,
    home_pids,
    line_for_common_logs,
)
from migrated.home.state import HostSession
from migrated.home.supervise import Supervisor
from migrated.linux.clock import now
from migrated.linux.poll import readable
from migrated.mfs.server.undo.control import UndoControl, UndoFailed
from migrated.placer.exec_point import ExecPoint
from migrated.placer.job_state import JobState
from migrated.wire.requests import MoveReport
from omprotocol.reason import NO_REASON, Reason

_POLL_S, _POINT_POLL_S = 0.1, 1.0


class JobRecovery:
    """The recovery of one job.  `take_back` decides it, and closes the job's link; its supervisor calls `restart`.

    `unlist` makes it known that the process is no longer placed, before the catcher sees its new exec.
    """

    def __init__(
        self, home: JobState, session: HostSession, undo: UndoControl, terms: RecoveryTerms, unlist: Callable[[], None]
    ) -> None:
        self._home, self._link, self._undo, self._terms, self._unlist = home, session.link, undo, terms, unlist
        self.point = ExecPoint(home, session.link, undo, terms)
        self._tasks: asyncio.TaskGroup | None = None
        self.is_wanted = False
        """Set it to recover as soon as the fence allows."""
        self._deciding = asyncio.Lock()
        self._why_failed = NO_REASON
        self._is_overdue = False
        self._checked_after_s = self._told_after_s = 0.0
        """The last sign of life before the outage in which that was done."""
        self._notices: list[str] = []

    @property
    def why_lost(self) -> Reason:
        """Why the job would be lost with its host; NO_REASON if it would be recovered."""
        return self._why_failed or self.point.why_void

    @property
    def outlook(self) -> LossOutlook:
        """For its status."""
        return LossOutlook.losing(why) if (why := self.why_lost) else LossOutlook.repeating(self._worked_s)

    @property
    def _worked_s(self) -> float:
        return min(now(), self._home.lease.answered_at_s + self._home.spec.lease_s) - self.point.taken_s

    @contextlib.contextmanager
    def watching(self, polled: set[JobRecovery], tasks: asyncio.TaskGroup) -> Iterator[None]:
        """Spans the time in which the job is served.  It is in `polled` meanwhile, and may start tasks in `tasks`."""
        self._tasks = tasks
        polled.add(self)
        try:
            yield
        finally:
            polled.remove(self)
            self._tasks = None

    async def until_point_is_needed(self) -> None:
        """Return when the job has run for long, and its point is void or due for renewal.  Not during an outage."""
        interval_s = self._terms.interval_s
        await asyncio.sleep(min(interval_s, UNPROTECTED_S))
        while True:
            why = self.why_lost
            is_needed = why.code != WhyLost.RECOVERY_OFF.code and (why or self._worked_s >= interval_s)
            if is_needed and not (self._home.is_waiting or self._link.is_closed):
                return
            await asyncio.sleep(_POINT_POLL_S)

    async def hurry(self) -> MoveReport | None:
        """After a return has failed: wait for the recovery if the host is silent.  None if there is none."""
        home, began_s = self._home, now()
        while self._tasks is not None and not self.why_lost and (self._link.is_closed or home.is_waiting):
            await asyncio.sleep(_POLL_S)
        self.is_wanted = False
        if not self.point.is_taken or home.state is not State.HOME:
            return None
        report = MoveReport(home.pid, home.record.node, home.spec.node, fed=bool(home.lingering))
        report.repeated_s, report.notices = round(self._worked_s, 1), self._notices
        report.frozen_ms = report.total_ms = (now() - began_s) * 1e3
        return report

    def poll(self) -> None:
        """While the link is silent, once a second: begin the recovery when it is due."""
        lease = self._home.lease
        is_young = self.is_wanted or lease.answered_at_s - self.point.taken_s <= YOUNG_S
        is_due = now() - lease.answered_at_s > self._terms.patience_s(certain_after_s(lease.lease_s), is_young=is_young)
        if self._tasks is None:
            return
        if is_due and not self._is_overdue:
            self._is_overdue = True
            self._tasks.create_task(self._recover_or_wait(), name="recovery")
        elif now() - lease.answered_at_s >= TOLD_AFTER_S and self._checked_after_s != lease.answered_at_s:
            self._checked_after_s = lease.answered_at_s
            self._tasks.create_task(self._check_ahead(), name="check of a recovery")

    async def _recover_or_wait(self) -> None:
        if not await self.take_back():
            self._tell(self.why_lost)

    async def _check_ahead(self) -> None:
        async with self._deciding:
            if not self.point.is_taken:
                job = self._home.placement.order.job
                if why := self.why_lost or await self._undo.why_no_rollback(job, home_pids(self._home)):
                    self._tell(why)

    def _tell(self, why: Reason) -> None:
        """Once in each outage."""
        if self._told_after_s != self._home.lease.answered_at_s and not self._link.is_closed:
            self._told_after_s = self._home.lease.answered_at_s
            announce_wait(self._home, why)

    async def take_back(self) -> bool:
        """The host is lost: fence the job and undo its changes, if its point is valid.  Returns whether that is done.

        If not, the job may still go on, unless a signal has ended it.  Idempotent.
        """
        async with self._deciding:
            if not self.why_lost and not self.point.is_taken:
                await self._decide()
        return self.point.is_taken

    async def _decide(self) -> None:
        await self._home.at("placer-recovering")
        if why := self.point.why_void or next(filter(None, (one.why_no_restart() for one in self._home.sides)), None):
            self.point.void(why)
            return
        with self.point.sealed():
            home = self._home
            try:
                undone = self._why_signalled() or await self._undo.roll_back(
                    home.placement.order.job, home_pids(home), self._why_signalled, line_for_common_logs(home)
                )
            except UndoFailed as error:
                self._why_failed, undone = _failure(error), error.undone
            if not isinstance(undone, Reason):
                self.point.take()
                self._link.close()
                self._notices = announce_rollback(home, undone)
                return
            self._why_failed = undone
        if WhyLost.RECOVERY_ENDED_BY_SIGNAL.is_among([undone]):
            self._link.close()

    def _why_signalled(self) -> Reason | None:
        """A job that a signal ends after its rollback would not write its files again."""
        signo = signal.SIGKILL if readable([self._home.pidfd], 0) else self.point.ending_signal
        return WhyLost.RECOVERY_ENDED_BY_SIGNAL(signo=int(signo)) if signo else None

    async def restart(self) -> bool:
        """With the usual deputy, once the link is lost: start the program at home.  False if the job is to die."""
        home = self._home
        if not await self.take_back() or self._why_failed:
            return False
        assert home.deputy is not None
        await home.at("placer-undone")
        home.relays.pause_input()
        signals = {*self.point.signals, *home.remote_children.last_signals()}
        self._unlist()
        try:
            await self._exec(home.deputy, signals)
        except (ProcessGone, OSError) as error:
            self._why_failed = _failure(error)
            return False
        home.record.state = State.RETURNING
        home.settle(State.HOME)
        with contextlib.suppress(ProcessLookupError):
            for signo in self.point.signals - signals:
                signal.pidfd_send_signal(home.pidfd, signo)
        announce_recovery(home, self._worked_s)
        return True

    async def _exec(self, deputy: Deputy, signals: set[int]) -> None:
        with contextlib.ExitStack() as opened:
            replacements: dict[int, list[int]] = {}
            for side in self._home.sides:
                for fd, numbers in side.prepare_restart().items():
                    opened.callback(os.close, fd)
                    replacements[fd] = numbers
            await asyncio.to_thread(restart_program, deputy, self._home.placement.order.program, replacements, signals)


class RecoveringSupervisor(Supervisor):
    """Supervises a placed job that has the usual deputy."""

    def __init__(self, home: JobState, recovery: JobRecovery) -> None:
        super().__init__(home)
        self._recovery = recovery

    async def _guest_lost(self, why: str) -> None:
        if await self._recovery.restart():
            self.ended.set()
        else:
            self._home.points.leave(self._recovery.why_lost)
            await super()._guest_lost(why)


def _failure(error: Exception) -> Reason:
    return WhyLost.RECOVERY_FAILED(why=str(error).rstrip("."))
