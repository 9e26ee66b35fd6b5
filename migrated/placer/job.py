"""One caught process in the placer, from its start on a host to its end or return.

Whatever fails before the commit, the process is released and runs its program at home.  Whatever fails afterwards
kills it, unless the host says that the program never ran, or the job can be recovered.
"""

import asyncio
import contextlib
import logging
import os
import signal
from functools import partial
from typing import Final

from migrated.catch.compilations import prints_only_diagnostics
from migrated.catch.description import ProgramStart
from migrated.catch.held import HeldProcess
from migrated.core.commit_states import State
from migrated.core.errors import ProcessGone
from migrated.core.reasons.placing import NotPlaced, StaysHome
from migrated.core.recall import Cause
from migrated.core.recovery.schedule import expected_cost_s
from migrated.core.recovery.terms import UNPROTECTED_S, YOUNG_S
from migrated.core.x86 import WORD
from migrated.home.dispatch import HomeDispatcher
from migrated.home.state import HostSession
from migrated.home.successor import promote_witness
from migrated.inplace.id_claims import FEW_IDS, STEP
from migrated.linux.clock import now
from migrated.mfs.protocol.inode import Key
from migrated.placer.deputy_phase import DeputyPhase
from migrated.placer.exec_point import ExecPoint
from migrated.placer.held_phase import HeldOutcome, HeldSupervisor
from migrated.placer.host import StandingHost
from migrated.placer.job_state import JobState, PlacerSite
from migrated.placer.start import take_resources, until_ready
from migrated.placer.worker_watch import WorkerWatch
from migrated.probe.sched_attributes import SchedulerSettings
from migrated.resources.interface.placed_home import JobStart
from migrated.wire.messages import Go, Message, UsageReport
from migrated.wire.placement_messages import StartJob
from migrated.wire.requests import MoveReport, ReportProgress, ShimStatus
from omprotocol.errors import EXIT_NOT_FOUND, MosixError
from omprotocol.reason import NO_REASON

_log = logging.getLogger(__name__)
_POLL_S: Final = 0.25
_STDERR: Final = 2
_FORKS_MAX: Final = 16
"""For a job whose children get deputies.  Each takes some milliseconds, in which the placer serves no other job."""


class JobAtHome:
    """The job of the process `held`, which is to start on `host`."""

    def __init__(self, site: PlacerSite, host: StandingHost, held: HeldProcess) -> None:
        self._site, self._host, self._held = site, host, held
        self._home: JobState | None = None
        self._supervisor: HeldSupervisor | None = None
        self._dispatcher: HomeDispatcher | None = None
        self._phase: DeputyPhase | None = None
        self._is_watched = not (held.profile.is_driver or held.is_ordered)
        """Whether it is recalled for too many children, or for several busy ones."""
        self._is_committed = False
        self._is_wanted_home = False
        self._has_deputy_or_ended = asyncio.Event()

    async def run(self) -> None:
        """Serve the job to its end.  Whatever this raises, the process is not left waiting."""
        session = self._host.new_session(self._held.pid)
        try:
            with contextlib.ExitStack() as cleanup:
                cleanup.callback(self._has_deputy_or_ended.set)
                cleanup.callback(self._host.end_session, session)
                self._home = home = self._new_state(session, cleanup)
                await self._start_and_serve(home, session, cleanup)
        except StaysHome as refusal:
            await self._held.release(refusal.reason)
        except Exception as error:
            if self._is_committed:
                await self._held.end(signal.SIGKILL, 0.0)
            else:
                await self._held.release(NotPlaced.START_UNREADABLE(error=str(error)))
            raise
        else:
            if home.lingering:
                await home.serve_lingering()

    def _new_state(self, session: HostSession, cleanup: contextlib.ExitStack) -> JobState:
        program = self._held.describe()
        cleanup.callback(os.close, pidfd := os.dup(self._held.pidfd))
        order = StartJob(session.job, program, (0, 0), b"", may_fork=self._held.may_fork)
        if self._is_watched:
            order.may_fork, order.forks = False, _FORKS_MAX
        start = JobStart(order, self._host.files, self._need_deputy, self._await_deputy, self._held.is_worker)
        start.lockers = self._host.lock_router.lockers
        home = JobState(self._site, start, pidfd)
        home.session, home.lease = session, self._host.lease
        home.record.node, home.record.address = session.node, session.destination.address
        home.record.migration_id = session.migration_id
        cleanup.callback(home.close_resources)
        home.remote_pids = home.id_claim.begin(FEW_IDS if self._host.for_compilers else STEP)
        if not home.remote_pids:
            raise StaysHome(NotPlaced.START_NO_PIDS())
        order.children = home.remote_pids.start, home.remote_pids.stop
        return home

    async def _start_and_serve(self, home: JobState, session: HostSession, cleanup: contextlib.ExitStack) -> None:
        await take_resources(home, session, self._held.profile)
        home.points.choose_terms([home.placement.order.program.environment])
        if home.points.terms.is_on:
            session.undo = self._host.undo
            session.diagnostics = _diagnostics_of(home) if self._held.profile.has_compiler_arguments else None
            session.undo.begin(session.job, session.diagnostics)
        await until_ready(home, session, self._host, self._held.time_left_s)
        await home.at("placer-ready")
        if not self._host.takes_jobs:
            raise StaysHome(NotPlaced.START_HOST_FAILED(node=session.node, error="it cannot be reached"))
        self._site.records.add(home.pid, home.spec.start_ticks, session.node)
        cleanup.callback(self._site.records.remove, home.pid)
        self._supervisor = supervisor = HeldSupervisor(
            home, session, self._held, is_compilation=self._host.for_compilers
        )
        self._held.before_killed = partial(promote_witness, home)
        with home.switching(session, None, ExecPoint(home, self._unlist)):
            await self._held.commit(supervisor.on_signal, supervisor.on_killed)
            self._is_committed = True
            session.link.post(Go(home.record.epoch, home.spec.lease_s, home.spec.grace_s))
        _schedule_points(home)
        home.settings.begin(home.pid, _settings_of(home.placement.order.program))
        self._host.on_lease.add(home.send_settings)
        cleanup.callback(self._host.on_lease.remove, home.send_settings)
        self._host.recalls.add(home.recall)
        cleanup.callback(self._host.recalls.remove, home.recall)
        if self._is_wanted_home:
            supervisor.need_deputy()
        await home.at("placer-gone")
        workers = WorkerWatch()

        def screen(message: Message) -> bool:
            if self._is_watched and isinstance(message, UsageReport) and workers.asks_for_recall(message):
                home.recall(Cause.WORKERS)
            if self._held.is_worker and isinstance(message, UsageReport) and home.points.schedule is not None:
                home.points.schedule.expect(expected_cost_s(message.rss_bytes))
            return supervisor.screen(message)

        self._dispatcher = dispatcher = HomeDispatcher(home, session, screen)
        async with asyncio.TaskGroup() as tasks:
            dispatching = tasks.create_task(dispatcher.run(), name="dispatcher")
            dispatching.add_done_callback(lambda _: supervisor.wake())
            if await supervisor.run(dispatcher) is HeldOutcome.NEEDS_DEPUTY:
                await self._serve_with_deputy(home, DeputyPhase(home, tasks), dispatcher)
            dispatching.cancel()

    async def _serve_with_deputy(self, home: JobState, phase: DeputyPhase, dispatcher: HomeDispatcher) -> None:
        with contextlib.closing(phase):
            try:
                await phase.begin(self._held, dispatcher)
            except ProcessGone:
                _log.debug("placer.killed_early", extra={"pid": home.pid})
            else:
                self._phase = phase
                self._has_deputy_or_ended.set()
                await phase.until_over()
        if home.state is State.HOME and home.record.ending is None:  # otherwise only its orphans have come home
            self._held.came_home(phase.why_recalled)
        else:
            await self._held.end(signal.SIGKILL, home.placement.cpu_s)  # it has ended, so this only tells the catcher

    def _unlist(self) -> None:
        self._site.records.remove(self._held.pid)
        self._held.came_home(NO_REASON if self._phase is None else self._phase.why_recalled)

    def _need_deputy(self) -> None:
        if self._supervisor is not None:
            self._supervisor.need_deputy()

    def _await_deputy(self) -> None:
        assert self._dispatcher is not None
        self._dispatcher.waits_for = self._has_deputy_or_ended
        self._need_deputy()

    async def bring_home(self, progress: ReportProgress, *, may_be_inexact: bool) -> MoveReport:
        """Restore the job in place, or recover it if its host is silent.

        Raises MosixError, which is "at-home" if it is not on its host any more.
        """
        self._is_wanted_home = True
        self._need_deputy()
        while not self._has_deputy_or_ended.is_set():
            self._check_can_get_deputy()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_POLL_S):
                    await self._has_deputy_or_ended.wait()
        if self._phase is None:
            raise at_home_error(self._held.pid)
        report = await self._phase.bring_home(progress, may_be_inexact=may_be_inexact)
        self._site.records.remove(self._held.pid)
        return report

    def _check_can_get_deputy(self) -> None:
        pid, node = self._held.pid, self._host.node
        if self._dispatcher is not None and self._dispatcher.has_body_ended:
            text = f"Process {pid} has ended on node {node}; it is listed until its output has been read."
            raise MosixError("ended", text, EXIT_NOT_FOUND)
        if self._home is not None and self._home.is_waiting and self._home.points.why_none:
            text = f"Process {pid} waits on node {node}, which cannot be reached"
            raise MosixError("waiting", f"{text}; it goes on by itself when the network is back.", 255)

    def status(self) -> ShimStatus:
        """Raises MosixError("at-home") if the job is not on its host."""
        if (home := self._home) is None or home.description.survey is None or home.state is State.HOME:
            raise at_home_error(self._held.pid)
        return ShimStatus(
            pid=home.pid,
            state=str(home.state),
            node=home.record.node,
            address=home.record.address,
            moves=1,
            members={},
            uid=home.record.uid,
            command=home.tree.facts.comm,
            cpu_s=home.description.usage.cpu_s + sum(cpu_s for cpu_s, _ in home.description.usage.members.values()),
            rss_bytes=max(0, home.description.usage.tree_bytes - home.description.usage.swap_bytes),
            tree_bytes=home.description.usage.tree_bytes,
            swap_bytes=home.description.usage.swap_bytes,
            run_delay_s=home.description.usage.run_delay_s,
            shim_pid=os.getpid(),
            waiting=home.is_listed_as_waiting,
            kept_for_s=home.lease.kept_for_s(now()),
            migrations=[home.record.migration_id],
            outlook=home.outlook,
            locks=home.worker.lock_use,
            failed_recall=home.failed_recall,
        )


def _diagnostics_of(home: JobState) -> Key | None:
    """The standard error of a compiler, unless its result may go there too."""
    if not prints_only_diagnostics(home.placement.order.program.arguments):
        return None
    return next(((one.device, one.inode) for one in home.tree.descriptors if one.fd == _STDERR), None)


def _settings_of(program: ProgramStart) -> SchedulerSettings:
    limits = {number: (soft & WORD, hard & WORD) for number, (soft, hard) in enumerate(program.rlimits)}
    processors = sorted(os.sched_getaffinity(0))  # a process that is bound to fewer is not placed
    return SchedulerSettings(program.nice, {program.pid: processors}, limits)


def _schedule_points(home: JobState) -> None:
    """Most jobs end soon, and are cheap to repeat.  So their exec is their only point until they are old.

    A worker gives up that point with its first task, and so gets further ones as early as a moved worker does.
    """
    points = home.points
    points.confirm()
    points.young_until_s = now() + YOUNG_S
    if points.schedule is not None and not home.placement.is_worker:
        points.schedule.postpone(now() + min(points.terms.interval_s, UNPROTECTED_S))


def at_home_error(pid: int) -> MosixError:
    """The answer to a request about a process that is not on a host."""
    return MosixError("at-home", f"Process {pid} is at home already.", 255)
