"""The catcher's record of each process from its catch to its end, and the release of those that nobody commits."""

import asyncio
import logging
import time
from collections.abc import Callable, Coroutine, Iterable
from dataclasses import dataclass
from typing import Any, Final, Literal

import msgspec

from balancer.starts.admission import Admission, StartTicket
from balancer.starts.lifetimes import CRAWLING, Executable, PlacedRun
from balancer.starts.slots import Slots, slowness_of
from migrated.catch.messages import (
    STARVED_NS,
    Caught,
    FromPlacer,
    OpenHosts,
    RanAway,
    RunsAtHome,
    StillStarting,
    WasPlaced,
)
from migrated.catch.waiting import find_waiting, release_waiting
from migrated.core.reasons.placing import HOST_LOST, NotPlaced
from migrated.probe.status import state_of
from omdiscd.placement.followed_runs import FollowedRuns
from omdiscd.placement.home_load import HomeLoad
from omdiscd.placement.messages import CatchFollowed, CatchReport, FollowedStay, StartEvent
from omdiscd.placement.placers import PlacerEnd
from omdiscd.placement.stay_watch import StayWatch
from omprotocol.reason import NO_REASON, Reason
from omprotocol.rhythm import next_beat

log = logging.getLogger(__name__)

_REPORT_S, _REPORT_ENTRIES = 0.25, 64
_POLL_S: Final = 0.1
_OF_THE_HOST: Final = frozenset({NotPlaced.START_HOST_FULL.code, NotPlaced.START_HOST_FAILED.code})
_OF_THE_MOMENT: Final = _OF_THE_HOST | {
    *(why.code for why in (NotPlaced.START_LATE, NotPlaced.START_SLOW, NotPlaced.START_NO_LINK)),
    *(why.code for why in (NotPlaced.START_ENDED, NotPlaced.START_SIGNAL_PENDING)),
    NotPlaced.START_ONLY_LINKS.code,  # the compiler's other runs must not rest for it
}


@dataclass
class ProgramAttempt:
    """A process that may be placed.  `uid` is -1 if it is unknown."""

    pid: int
    uid: int
    program: Executable
    ticket: StartTicket
    placer: PlacerEnd | None = None
    share_at_home: float = 1.0
    is_committed: bool = False
    timer: asyncio.TimerHandle | None = None
    is_compilation: bool = False
    is_worker: bool = False

    @property
    def node(self) -> int:
        """The host that it is meant for, or 0."""
        return self.ticket.node or self.ticket.ordered_node

    @property
    def is_ordered(self) -> bool:
        """Whether its user has asked for that node."""
        return bool(self.ticket.ordered_node)


class Starts:
    """`spawn` runs a coroutine in the catcher's task group; `send` passes a report to the daemon."""

    def __init__(
        self,
        slots: Slots,
        admission: Admission,
        home: HomeLoad,
        spawn: Callable[[Coroutine[Any, Any, object]], object],
        send: Callable[[CatchReport], object],
        watch: StayWatch,
    ) -> None:
        self._slots, self._admission, self._home, self._spawn, self._send = slots, admission, home, spawn, send
        self._watch = watch
        self.followed = FollowedRuns(self._add_followed)
        watch.on_stay = self.followed.note
        self._attempts: dict[int, ProgramAttempt] = {}
        self._report = CatchReport([], [])
        self._is_report_due = False

    @property
    def is_any_waiting(self) -> bool:
        """Whether the catcher is responsible for a process that does not run."""
        return any(not attempt.is_committed for attempt in self._attempts.values())

    @property
    def pids(self) -> Iterable[int]:
        """The processes that are on hosts, or about to start there."""
        return self._attempts.keys()

    def begin(self, attempt: ProgramAttempt) -> None:
        """Record a process that has been admitted to a host."""
        if (before := self._attempts.get(attempt.pid)) is not None:
            self._forget(before)
        self._attempts[attempt.pid] = attempt
        self._home.remove(attempt.pid)
        attempt.share_at_home = self._slots.share_at_home
        if not attempt.is_committed:
            self.followed.admitted(attempt.pid, attempt.node)

    def pass_on(self, attempt: ProgramAttempt, caught: Caught) -> None:
        """Tell the placer of the waiting process, and release it after its deadline if the placer is silent."""
        assert attempt.placer is not None
        attempt.placer.channel.send(caught)
        loop = asyncio.get_running_loop()
        attempt.timer = loop.call_at(caught.deadline_ns / 1e9, lambda: self._spawn(self._expire(attempt, caught)))

    async def _expire(self, attempt: ProgramAttempt, caught: Caught) -> None:
        assert attempt.placer is not None
        placer = attempt.placer
        while self._is_waiting(attempt) and _may_yet_commit(placer, caught):
            # Starts are late when home is overloaded, so they share one wake-up, and a slow home has fewer.
            await next_beat(_POLL_S * slowness_of(self._slots.home.cpus))
        placer.is_late = placer.is_silent()
        while self._is_waiting(attempt):
            if await _release(attempt.pid, caught.deadline_ns):
                if self._is_waiting(attempt):
                    self.stays(attempt, NotPlaced.START_SLOW())
                return
            await asyncio.sleep(_POLL_S)

    def _is_waiting(self, attempt: ProgramAttempt) -> bool:
        return self._attempts.get(attempt.pid) is attempt and not attempt.is_committed

    def release_leftovers(self) -> None:
        """Release the processes that an earlier catcher has left waiting."""
        for pid, deadline_ns in find_waiting():
            self._spawn(_release(pid, deadline_ns))

    def stays(self, attempt: ProgramAttempt, reason: Reason | None) -> None:
        """The process runs at home.  Without a `reason` that is not reported."""
        self._forget(attempt)
        self._home.add(attempt.pid, time.monotonic())
        self._watch.starts_here(attempt.pid)
        if reason is None:
            return
        if reason.code in _OF_THE_HOST:
            self._slots.failed(attempt.node, time.monotonic())
        elif reason.code not in _OF_THE_MOMENT:
            self._add_run(
                attempt, PlacedRun(attempt.uid, attempt.program, "refused", reason.sentence, cause=reason.to_wire())
            )
        self._add_event(attempt, "stayed", reason)

    def heard(self, placer: PlacerEnd, message: FromPlacer | None) -> None:
        """Handle a placer's message; None means that it is gone, and with it its deputies."""
        if message is None or isinstance(message, OpenHosts):
            self._reconcile(placer, message.jobs if message else {})
        elif isinstance(message, StillStarting) or (attempt := self._attempts.get(message.pid)) is None:
            return
        elif attempt.placer is not placer:
            return  # about an earlier exec of that process
        elif isinstance(message, WasPlaced):
            self._committed(attempt)
        elif isinstance(message, RanAway):
            self._watch.left_host(attempt.pid, message.cpu_s)
            self.followed.left_host(attempt.pid, message.cpu_s)
            self._forget(attempt)
            if message.cpu_s is not None:
                self._admission.note_cpu_time(attempt.ticket, message.cpu_s)
                home_cpu_s = (time.monotonic() - attempt.ticket.began) * attempt.share_at_home
                self._add_run(attempt, PlacedRun(attempt.uid, attempt.program, "ended", "", message.cpu_s, home_cpu_s))
        else:
            self._came_home(attempt, message)

    def _committed(self, attempt: ProgramAttempt) -> None:
        attempt.is_committed = True
        if attempt.timer is not None:
            attempt.timer.cancel()
        self._admission.started(attempt.ticket)
        self._watch.placed(attempt.pid, attempt.node)
        self.followed.placed(attempt.pid)
        self._add_event(attempt, "placed", NO_REASON)

    def _came_home(self, attempt: ProgramAttempt, message: RunsAtHome) -> None:
        reason = Reason.from_wire(message.reason)
        if not message.has_run_away:
            self.stays(attempt, reason)
            return
        self._watch.returned(attempt.pid)
        self.stays(attempt, None)
        if reason and reason.code != HOST_LOST.code:
            self._add_run(
                attempt, PlacedRun(attempt.uid, attempt.program, "recalled", reason.sentence, cause=reason.to_wire())
            )
        self._add_event(attempt, "came home", reason)

    def _reconcile(self, placer: PlacerEnd, jobs: dict[int, int]) -> None:
        for attempt in list(self._attempts.values()):
            if attempt.placer is placer and attempt.is_committed and attempt.pid not in jobs:
                self._forget(attempt)
        for pid in jobs.keys() - self._attempts.keys():
            self._admission.begin(ticket := StartTicket(node=jobs[pid]), time.monotonic())
            self._admission.started(ticket)
            self.begin(ProgramAttempt(pid, -1, Executable(""), ticket, placer, is_committed=True))

    def _forget(self, attempt: ProgramAttempt) -> None:
        if self._attempts.get(attempt.pid) is attempt:
            del self._attempts[attempt.pid]
            self._watch.left_host(attempt.pid)
            self.followed.left_host(attempt.pid)
        if attempt.timer is not None:
            attempt.timer.cancel()
        self._admission.end(attempt.ticket, time.monotonic())

    def _add_run(self, attempt: ProgramAttempt, run: PlacedRun) -> None:
        if not attempt.is_ordered and attempt.uid >= 0:
            self._report.runs.append(msgspec.structs.replace(run, node=attempt.node))
            self._report_soon(is_urgent=run.end == "recalled" or run.cpu_s < CRAWLING * run.home_cpu_s)

    def _add_event(self, attempt: ProgramAttempt, what: Literal["placed", "stayed", "came home"], why: Reason) -> None:
        facts = attempt.program.path, why.sentence, attempt.is_ordered, why.code, attempt.uid, why.advice
        more = dict(why.details), attempt.program.variant, attempt.program.is_worker
        self._report.events.append(StartEvent(time.monotonic(), attempt.pid, attempt.node, what, *facts, *more))
        self._report_soon(is_urgent=attempt.is_ordered)

    def _add_followed(self, news: FollowedStay) -> None:
        self._report.followed.append(news)
        self._report_soon(is_urgent=False)

    def follow(self, message: CatchFollowed) -> None:
        """Take the processes to follow, and send the report now as the answer."""
        self.followed.commands, self._report.serial = message.commands, message.serial
        self._flush()

    def _report_soon(self, *, is_urgent: bool) -> None:
        report = self._report
        if is_urgent or len(report.events) + len(report.runs) + len(report.followed) >= _REPORT_ENTRIES:
            self._flush()
        elif not self._is_report_due:
            self._is_report_due = True
            asyncio.get_running_loop().call_later(_REPORT_S, self._flush)

    def flush_stays(self) -> None:
        """Report the stays of jobs at home, unless another report will soon take them along."""
        if not self._is_report_due:
            self._flush()

    def _flush(self) -> None:
        report, self._report, self._is_report_due = self._report, CatchReport([], []), False
        report.stays, report.has_gap = self._watch.take(), self._watch.has_gap
        if report.events or report.runs or report.stays or report.followed or report.serial:
            self._watch.has_gap = not self._send(report)


def _may_yet_commit(placer: PlacerEnd, caught: Caught) -> bool:
    """Under a quota, a silent placer that is neither stopped nor dead is more likely to lack CPU time than to hang."""
    overdue_ns = time.monotonic_ns() - caught.deadline_ns - caught.extra_ns
    if placer.is_silent():
        return overdue_ns < 0 and state_of(placer.pid) in "RS"
    return overdue_ns < STARVED_NS


async def _release(pid: int, deadline_ns: int) -> bool:
    """`release_waiting`, but never before the deadline: until then a placer commits without asking."""
    while (left_ns := deadline_ns - time.monotonic_ns()) >= 0:
        await asyncio.sleep(left_ns / 1e9)
    try:
        return await release_waiting(pid, deadline_ns)
    except OSError as error:
        log.error("process %d could not be released, and may still wait for its start: %s", pid, error)
        return True
