"""The catcher: decides at each exec of a marked file whether the program starts on another node.

While home has a processor for each job, the marks only tell of execs and delay none.  Once it is crowded, they delay
each exec until the catcher has answered.  A delayed exec goes on when the catcher ends, and the kernel ends a catcher
that stops answering.  A process that may be placed is stopped after its exec, and `Admission` says when and where it
starts.  The event loop never waits for the daemon, a placer or an exec.
"""

import asyncio
import contextlib
import os
import socket
import time
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from balancer.reasons import StartsHere
from balancer.starts.admission import HOME, Admission, StartTicket
from balancer.starts.lifetimes import Executable
from balancer.starts.memory_needs import UNKNOWN_BYTES
from balancer.starts.pools import PoolPlans
from balancer.starts.slots import Slots, slowness_of
from migrated.catch.compilations import runs_compilation, source_bytes
from migrated.catch.describe import describe
from migrated.catch.exec_events import ExecEvent, ExecEvents, ProgramFile
from migrated.catch.kill_timer import KillTimer
from migrated.catch.messages import BEAT_S, Caught, FromPlacer
from migrated.catch.packets import PacketChannel
from migrated.core.reasons.placing import NotPlaced, StaysHome
from omdiscd.admin import process_facts
from omdiscd.balancing.sampling.slurm_tasks import slurm_task_of
from omdiscd.placement.busy_jobs import executable_of
from omdiscd.placement.candidates import (
    ExecCaller,
    NotWanted,
    allowed_nodes,
    check_after_exec,
    check_before_exec,
    check_lists,
    is_pool_worker,
    is_returning,
    large_enough,
    parent_inside_exec,
    read_caller,
    rule_against,
    runnable_on,
)
from omdiscd.placement.exec_thread import ExecOutcome, ExecThread
from omdiscd.placement.home_load import HomeLoad
from omdiscd.placement.messages import (
    CatchFollowed,
    CatchLoads,
    CatchOrder,
    CatchPool,
    CatchPrograms,
    CatchRules,
    LinkOutcome,
    OrderTaken,
    PoolPlanned,
    ToCatcher,
)
from omdiscd.placement.placers import SILENT_S, OwnerLinks, PlacerEnd, PlacerEnds
from omdiscd.placement.starts import ProgramAttempt, Starts
from omdiscd.placement.stay_watch import StayWatch
from omprotocol.rhythm import next_beat
from omprotocol.timeouts import scaled

# Together these keep the promise that an exec goes on within a second.  A node with a part of a processor, or with
# scaled timeouts, waits longer in proportion, but only for a daemon or placer that shows signs of life.
LINK_WAIT_S: Final = 0.35
"""For how long an exec may wait for a link that is being opened.  Home's processors are busy meanwhile."""
DELAY_S: Final = 0.95
"""For that and the placer's commit together."""
BUILD_DELAY_S: Final = 3.0
"""How much longer one of several compilers or workers waits for its host.  At home it would slow down the rest."""
KILLED_AFTER_S: Final = 0.8
LOADS_VALID_S: Final = 3.0
CROWDED_S: Final = 2.0
"""For how long execs are still delayed after home was last crowded."""
ORDER_S: Final = scaled(5.0)
STOPPED_MAX: Final = 1024
_TIMER_SLACK_S: Final = 0.001
_DECODER: Final = msgspec.msgpack.Decoder(ToCatcher)


class _StoppedExec(NamedTuple):
    caller: ExecCaller
    attempt: ProgramAttempt
    thread: ExecThread


class Catcher:
    """Serves in `tasks` until the daemon closes `connection`.  The constructor raises OSError without fanotify."""

    def __init__(self, run_dir: Path, connection: socket.socket, tasks: asyncio.TaskGroup) -> None:
        self._events, self._kill_timer = ExecEvents(), KillTimer()
        self._is_real_time = os.sched_getparam(0).sched_priority > 0
        self._is_closed = False
        self._daemon: PacketChannel[ToCatcher] = PacketChannel(connection, _DECODER, self._told, self._close)
        self._slots = Slots(int.from_bytes(os.urandom(7)))
        self._home = HomeLoad(self._slots)
        self._admission = Admission(self._slots)
        self._watch = StayWatch(self._runs_placeable)
        self._starts = Starts(
            self._slots, self._admission, self._home, tasks.create_task, self._daemon.send, self._watch
        )
        self._starts.followed.rule_against = lambda pid: rule_against(pid, self._rules, self._wanted_of(pid).lists)
        self._placers = PlacerEnds(run_dir, self._placer_said, self._daemon.send)
        self._wanted, self._rules = CatchPrograms(), CatchRules()
        self._loads: CatchLoads | None = None
        self._orders: dict[int, tuple[CatchOrder, float]] = {}
        self._pools = PoolPlans(self._slots)
        self._pool_files: dict[str, ProgramFile] = {}
        self._stopped: dict[StartTicket, _StoppedExec] = {}
        self._is_admission_due = False
        self._crowded_until = self._told_at = 0.0
        self._marks: tuple[list[ProgramFile], list[ProgramFile]] = [], []
        self._paths: dict[tuple[int, int], str] = {}
        self._needs: dict[str, int] = {}
        self._delays = asyncio.Event()

    async def run(self) -> None:
        """Keep the kill timer from firing, while an exec depends on this process."""
        self._placers.connect_all()
        self._starts.release_leftovers()
        asyncio.get_running_loop().add_reader(self._events.fd, self._read_events)
        while not self._is_closed:
            await self._delays.wait()
            while self._marks[1] or self._stopped or self._starts.is_any_waiting:
                self._postpone_kill()
                await next_beat(BEAT_S)
                self._admit_soon()  # a job at home may have ended, or the daemon fallen silent
                self._mark()
            self._delays.clear()
            self._read_events()  # those from before the marks were changed
            if not self._stopped and not self._starts.is_any_waiting:
                self._kill_timer.set(0)
            else:
                self._delays.set()

    def _close(self) -> None:
        self._is_closed, self._loads = True, None
        self._orders.clear()
        self._pool_files.clear()
        for stopped in self._stopped.values():
            stopped.thread.let_go()
        self._mark()
        self._delays.set()

    def _told(self, message: ToCatcher) -> None:
        now = self._told_at = time.monotonic()
        match message:
            case CatchPrograms():
                self._wanted = message
                self._needs = {file.path: need for file, need in zip(message.files, message.needs, strict=False)}
            case CatchRules():
                self._rules = message
                for ticket, stopped in self._stopped.items():
                    ticket.allowed = self._allowed(stopped.caller.pid, stopped.attempt.program.path)
            case CatchLoads():
                self._loads = message
                self._admission.offer(message.home, message.hosts, now)
                held = {*self._starts.pids, *(one.attempt.pid for one in self._stopped.values())}
                self._home.replace(message.busy, message.at, held)
                self._starts.flush_stays()
            case CatchOrder():
                self._orders[message.pid] = message, now + ORDER_S
                self._mark()
                self._daemon.send(OrderTaken(message.pid))
            case CatchPool():
                planned = self._plan(message, now)
                self._mark()
                self._daemon.send(PoolPlanned(message.parent, planned))
            case CatchFollowed():
                self._starts.follow(message)
            case LinkOutcome():
                self._placers.link_settled(message, now)
                self._admit_soon()
        self._mark()

    def _plan(self, pool: CatchPool, now: float) -> dict[int, int]:
        """The workers of a task of Slurm are left to the balancer, which knows what the task has asked for."""
        pid = pool.parent
        with contextlib.suppress(OSError, StaysHome):  # it has ended, or gained privileges
            is_free = not rule_against(pid, self._rules, self._wanted_of(pid).lists) and slurm_task_of(pid) is None
            if is_free and self._may_place(now) and self._home.is_ours(pid):
                self._home.update()
                self._home.remove_with_ancestors(pid, parent_inside_exec(pid))
                self._pool_files[pool.file.path] = pool.file
                return self._pools.add(pid, pool.program, pool.workers, self._allowed(pid, pool.file.path), now)
        return {}

    def _placer_said(self, placer: PlacerEnd, message: FromPlacer | None) -> None:
        self._starts.heard(placer, message)
        self._admit_soon()

    @property
    def _slowness(self) -> float:
        return scaled(slowness_of(self._slots.home.cpus))

    def _postpone_kill(self) -> None:
        """Without real-time priority the catcher shares its node's quota, and is slow without being hung."""
        self._kill_timer.set(KILLED_AFTER_S * (scaled(1.0) if self._is_real_time else self._slowness))

    def _may_place(self, now: float) -> bool:
        loads = self._loads
        return loads is not None and bool(loads.hosts) and now < loads.at + LOADS_VALID_S * self._slowness

    def _mark(self) -> None:
        now = time.monotonic()
        self._home.update()
        if self._slots.is_crowded and (self._slots.jobs_away or self._home.has_own_jobs):
            self._crowded_until = now + CROWDED_S
        self._orders = {pid: entry for pid, entry in self._orders.items() if now < entry[1]}
        self._pool_files = {path: self._pool_files[path] for path in self._pools.expire(now) & self._pool_files.keys()}
        ordered = [order.file for order, _ in self._orders.values()]
        ordered += [file for file in self._pool_files.values() if file not in ordered]
        files = [file for file in self._wanted.files if file not in ordered] if self._may_place(now) else []
        marks = ([], files + ordered) if now < self._crowded_until else (files, ordered)
        if marks != self._marks:
            if marks[1]:
                self._postpone_kill()
                self._delays.set()
            self._marks, self._paths = marks, {(file.device, file.inode): file.path for file in files + ordered}
            self._events.mark(*marks)

    def _read_events(self) -> None:
        slots = self._slots
        for event in self._events.read():
            if not event.tid or is_returning(event.tid):
                self._events.allow(event)
                continue
            if not slots.has_room_at_home:
                self._home.update()
            workers = self._pools.program_of(parent_inside_exec(event.tid)) if self._pools else None
            if event.is_delayed and (event.tid in self._orders or workers or not slots.has_room_at_home):
                self._consider(event, workers)
                continue
            self._start_here(event)
            if slots.is_crowded and not event.is_delayed:
                self._mark()

    def _start_here(self, event: ExecEvent, ticket: StartTicket | None = None) -> None:
        self._events.allow(event)
        self._starts.followed.starts_here(event.tid, partial(self._why_no_host, ticket))
        self._home.add(event.tid, time.monotonic())
        self._watch.starts_here(event.tid)

    def _why_no_host(self, ticket: StartTicket | None) -> str:
        """`ticket` is None for an exec that was not considered."""
        now = time.monotonic()
        if ticket is None:
            return self._slots.why_at_home(now) or StartsHere.NEWLY_CROWDED()
        if ticket.had_no_link:
            return NotPlaced.START_NO_LINK()
        why = self._slots.why_at_home(now, ticket.allowed, ticket.need_bytes, ticket.barred)
        return why or ("" if self._may_place(now) else StartsHere.OLD_LOADS())

    def _runs_placeable(self, pid: int) -> bool:
        return executable_of(pid).learned_as in self._wanted.programs and self._home.is_ours(pid)

    def _consider(self, event: ExecEvent, workers: Executable | None) -> None:
        """Let the exec go on, and stop the process after it if it may be placed.  `workers`: its parent's, if any."""
        pid, now, status = event.tid, time.monotonic(), os.fstat(event.fd)
        self._daemon.receive()  # a lock that the process has just set
        path = self._paths.get((status.st_dev, status.st_ino), "")
        node = self._orders.pop(pid)[0].node if pid in self._orders else HOME
        ticket = StartTicket(now, self._needs.get(path, UNKNOWN_BYTES), ordered_node=node)
        attempt = ProgramAttempt(pid, -1, workers if workers and workers.path == path else Executable(path), ticket)
        try:
            is_possible = path and len(self._stopped) < STOPPED_MAX and (node or self._may_place(now))
            if not is_possible or not self._home.is_ours(pid):
                raise NotWanted
            caller = read_caller(pid) if node else self._candidate(attempt, now)
            check = partial(self._check, caller, attempt, is_first=not self._placers.has_links(caller.owner))
            told = partial(self._queue, ticket), partial(self._pass_on, ticket)
            thread = ExecThread(self._events, event, self._slowness, check, *told)
        except (NotWanted, StaysHome, OSError, RuntimeError) as error:
            self._start_here(event, ticket)
            if isinstance(error, StaysHome):
                self._starts.stays(attempt, error.reason)
            return
        self._home.remove_with_ancestors(pid, caller.parent)
        self._stopped[ticket] = _StoppedExec(caller, attempt, thread)

    def _allowed(self, pid: int, path: str) -> frozenset[int] | None:
        return runnable_on(allowed_nodes(pid, self._rules), pid, path, self._loads)

    def _candidate(self, attempt: ProgramAttempt, now: float) -> ExecCaller:
        """Complete the ticket of a process that is inside its exec.  Raises NotWanted, StaysHome, OSError."""
        ticket, program = attempt.ticket, attempt.program
        ticket.allowed = allowed = self._allowed(attempt.pid, program.path)
        if program.is_worker:
            return read_caller(attempt.pid)
        if all(file.path != program.path for file in self._wanted.files):  # it is marked for a pool or an order
            raise NotWanted
        if self._loads is not None and (task := slurm_task_of(attempt.pid)) is not None:
            ticket.allowed = allowed = large_enough(allowed, task, self._loads.hosts)
            ticket.need_bytes = max(ticket.need_bytes, task.memory_bytes // task.cpus)
        ticket.barred = self._wanted.bars.of_file(program.path)
        has_host = bool(self._slots.better_hosts(now, allowed, ticket.need_bytes, ticket.barred))
        if not has_host and not (program.profile.waits_for_room and self._slots.jobs_away and allowed != frozenset()):
            raise NotWanted
        caller = read_caller(attempt.pid)
        ticket.build = (caller.owner, caller.session) if program.profile.waits_for_room else None
        ticket.parent = caller.parent
        if not has_host and not self._admission.is_running(ticket.build):
            raise NotWanted
        check_before_exec(caller, program.path, self._wanted_of(caller.pid))
        return caller

    def _wanted_of(self, pid: int) -> CatchPrograms:
        has_consent = process_facts.descends_from(pid, self._rules.consenting)
        return replace(self._wanted, lists=self._wanted.lists.for_job(has_consent=has_consent))

    def _check(self, caller: ExecCaller, attempt: ProgramAttempt, *, is_first: bool) -> None:
        """In the thread of the stopped process: find its program.  Raises NotWanted, StaysHome, OSError."""
        attempt.uid = caller.owner.uid
        attempt.is_worker = (attempt.is_ordered or attempt.program.is_worker) and is_pool_worker(caller.pid)
        if attempt.program.is_worker and not attempt.is_ordered:
            if not attempt.is_worker:
                raise NotWanted
            check_lists(caller, self._wanted_of(caller.pid).lists)
        elif not attempt.is_ordered:
            attempt.program = check_after_exec(caller, attempt.program.path, self._wanted_of(caller.pid))
            attempt.is_compilation = attempt.program.profile.fits_compiler_jail and runs_compilation(caller.pid)
            if attempt.program.profile.has_compiler_arguments:
                attempt.ticket.source_bytes = source_bytes(caller.pid)
            if is_first:
                describe(caller.pid)  # no link is opened for a process that the placer would refuse

    def _queue(self, ticket: StartTicket) -> None:
        ticket.since = time.monotonic()
        caller, attempt, _ = self._stopped[ticket]
        ticket.barred = self._wanted.bars.of(attempt.uid, attempt.program)
        if attempt.is_worker and not attempt.is_ordered:
            ticket.planned_node = self._pools.take(caller.parent, ticket.since)
        self._admission.add(ticket, OwnerLinks(self._placers, caller.owner, attempt.is_compilation))
        self._admit()
        if not ticket.node:
            asyncio.get_running_loop().call_later(LINK_WAIT_S * self._slowness, self._admit_soon)

    def _admit_soon(self) -> None:
        if self._stopped and not self._is_admission_due:
            self._is_admission_due = True
            asyncio.get_running_loop().call_soon(self._admit)

    def _admit(self) -> None:
        self._is_admission_due, now = False, time.monotonic()
        self._home.update()
        link_wait_s = LINK_WAIT_S * (self._slowness if now < self._told_at + SILENT_S else 1.0)
        for ticket in self._admission.admit(now, link_wait_s - _TIMER_SLACK_S):
            caller, attempt, thread = self._stopped[ticket]
            if ticket.node == HOME:
                thread.let_go()
                self._starts.followed.starts_here(attempt.pid, partial(self._why_no_host, ticket))
                self._starts.stays(attempt, NotPlaced.START_NO_LINK() if ticket.had_no_link else None)
            else:
                thread.leave_waiting(DELAY_S - min(now - ticket.since, LINK_WAIT_S))
                attempt.placer = self._placers.serving(caller.owner, ticket.node)
                self._starts.begin(attempt)

    def _pass_on(self, ticket: StartTicket, outcome: ExecOutcome) -> None:
        """The thread has ended.  Its process waits for a placer, or else runs at home."""
        attempt = self._stopped.pop(ticket).attempt
        self._admission.withdraw(ticket)
        if not isinstance(outcome, int):
            self._starts.stays(attempt, outcome.reason if outcome else None)
            self._admit_soon()
            return
        is_alike = self._loads is not None and attempt.node in self._loads.alike
        extra_s = DELAY_S * (self._slowness - 1)
        if self._admission.has_others(ticket) or attempt.is_worker:
            extra_s += BUILD_DELAY_S * self._slowness
        is_driver = attempt.program.profile.is_driver
        may_fork = is_driver or not attempt.is_ordered or self._wanted.may_all_fork
        how = attempt.is_ordered, is_alike, int(extra_s * 1e9), may_fork, attempt.is_worker
        self._starts.pass_on(attempt, Caught(attempt.pid, attempt.node, outcome, *how))
