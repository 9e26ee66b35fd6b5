"""The catcher: decides at each exec of a marked file whether the program starts on another node.

While home has a processor for each job, the marks only tell of execs and delay none.  Once it is crowded, they delay
each exec until the catcher has answered.  A delayed exec goes on when the catcher ends, and the kernel ends a catcher
that stops answering.  Nothing here waits for the daemon or a placer.
"""

from __future__ import annotations

import asyncio
import os
import socket
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec

from balancer.lifetimes import Executable
from balancer.memory_needs import UNKNOWN_BYTES
from balancer.slots import Slots
from migrated.catch.exec_events import ExecEvent, ExecEvents, ProgramFile
from migrated.catch.kill_timer import KillTimer
from migrated.catch.messages import BEAT_S, Caught, FromPlacer
from migrated.catch.packets import PacketChannel
from migrated.catch.stop_at_exec import StoppingExec
from migrated.catch.tracing import Traced
from migrated.core.reasons.placing import NotPlaced, StaysHome
from omdiscd.placement.candidates import (
    ExecCaller,
    NotWanted,
    allowed_nodes,
    check_after_exec,
    check_before_exec,
    read_caller,
    runnable_on,
)
from omdiscd.placement.home_load import HomeLoad
from omdiscd.placement.messages import (
    CatchLoads,
    CatchOrder,
    CatchPrograms,
    CatchRules,
    LinkOutcome,
    OrderTaken,
    ToCatcher,
)
from omdiscd.placement.placers import SILENT_S, PlacerEnd, PlacerEnds
from omdiscd.placement.starts import ProgramAttempt, Starts
from omprotocol.timeouts import scaled

# Together these keep the promise that an exec goes on within a second.  A node with a part of a processor, or with
# scaled timeouts, waits longer in proportion, but only for a daemon or placer that shows signs of life.
LINK_WAIT_S: Final = 0.35
"""For how long an exec may wait for a link that is being opened.  Home's processors are busy meanwhile."""
DELAY_S: Final = 0.95
"""For that and the placer's commit together."""
KILLED_AFTER_S: Final = 0.8
SLOWEST_CPUS: Final = 0.1
LOADS_VALID_S: Final = 3.0
CROWDED_S: Final = 2.0
"""For how long execs are still delayed after home was last crowded."""
ORDER_S: Final = 5.0
QUEUED_MAX: Final = 128
_TIMER_SLACK_S: Final = 0.001
_DECODER: Final = msgspec.msgpack.Decoder(ToCatcher)


@dataclass
class _Delayed:
    event: ExecEvent
    caller: ExecCaller
    path: str
    allowed: frozenset[int] | None
    order: CatchOrder | None
    since: float
    until: float


class Catcher:
    """Serves in `tasks` until the daemon closes `connection`.  The constructor raises OSError without fanotify."""

    def __init__(self, run_dir: Path, connection: socket.socket, tasks: asyncio.TaskGroup) -> None:
        self._tasks = tasks
        self._events, self._kill_timer = ExecEvents(), KillTimer()
        self._is_real_time = os.sched_getparam(0).sched_priority > 0
        self._is_closed = False
        self._daemon: PacketChannel[ToCatcher] = PacketChannel(connection, _DECODER, self._told, self._close)
        self._slots = Slots(int.from_bytes(os.urandom(7)))
        self._home = HomeLoad(self._slots)
        self._starts = Starts(self._slots, self._home, tasks.create_task, self._daemon.send)
        self._placers = PlacerEnds(run_dir, self._placer_said, self._daemon.send)
        self._wanted, self._rules = CatchPrograms(), CatchRules()
        self._loads: CatchLoads | None = None
        self._orders: dict[int, tuple[CatchOrder, float]] = {}
        self._queue: list[_Delayed] = []
        self._crowded_until = self._told_at = 0.0
        self._marks: tuple[list[ProgramFile], list[ProgramFile]] = [], []
        self._paths: dict[tuple[int, int], str] = {}
        self._needs: dict[str, int] = {}
        self._delays = asyncio.Event()

    async def run(self) -> None:
        """Keep the kill timer from firing, while an exec depends on this process."""
        Traced.listen_for_stops()
        self._placers.connect_all()
        self._starts.release_leftovers()
        asyncio.get_running_loop().add_reader(self._events.fd, self._read_events)
        while not self._is_closed:
            await self._delays.wait()
            while self._marks[1] or self._queue or self._starts.is_any_waiting:
                self._postpone_kill()
                await asyncio.sleep(BEAT_S)
                self._retry_soon()  # a job at home may have ended, or the daemon fallen silent
                self._mark()
            self._delays.clear()
            self._read_events()  # those from before the marks were changed
            if not self._queue and not self._starts.is_any_waiting:
                self._kill_timer.set(0)
            else:
                self._delays.set()

    def _close(self) -> None:
        self._is_closed, self._loads = True, None
        self._orders.clear()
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
            case CatchLoads():
                self._loads = message
                self._starts.uncount_old(now)
                self._slots.offer(message.home, message.hosts, now)
                self._home.replace(message.busy, message.at)
            case CatchOrder():
                self._orders[message.pid] = message, now + ORDER_S
                self._mark()
                self._daemon.send(OrderTaken(message.pid))
            case LinkOutcome():
                self._placers.link_settled(message, now)
                self._retry_soon()
        self._mark()

    def _placer_said(self, placer: PlacerEnd, message: FromPlacer | None) -> None:
        self._starts.heard(placer, message)
        self._retry_soon()

    @property
    def _slowness(self) -> float:
        return scaled(1 / min(1.0, max(SLOWEST_CPUS, self._slots.home.cpus)))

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
        ordered = [order.file for order, _ in self._orders.values()]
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
            if not event.tid:
                self._events.allow(event)
                continue
            if not slots.has_room_at_home:
                self._home.update()
            if event.is_delayed and (event.tid in self._orders or not slots.has_room_at_home):
                self._consider(event)
                continue
            self._start_here(event)
            if slots.is_crowded and not event.is_delayed:
                self._mark()

    def _start_here(self, event: ExecEvent) -> None:
        self._events.allow(event)
        self._home.add(event.tid, time.monotonic())

    def _consider(self, event: ExecEvent) -> None:
        """Answer the event, or queue it."""
        pid, now, status = event.tid, time.monotonic(), os.fstat(event.fd)
        self._daemon.receive()  # a lock that the process has just set
        path = self._paths.get((status.st_dev, status.st_ino), "")
        order = self._orders.pop(pid)[0] if pid in self._orders else None
        try:
            if not path or not (order or self._may_place(now)) or not self._home.is_ours(pid):
                raise NotWanted
            allowed = None if order else runnable_on(allowed_nodes(pid, self._rules), pid, path, self._loads)
            if not order and not self._slots.better_hosts(now, allowed, self._need_bytes(path)):
                raise NotWanted
            caller = read_caller(pid)
            if not order:
                check_before_exec(caller, path, self._wanted)
        except (NotWanted, StaysHome, OSError) as error:
            self._start_here(event)
            if isinstance(error, StaysHome):
                attempt = ProgramAttempt(pid, order.node if order else 0, -1, Executable(path), None, bool(order))
                self._starts.stays(attempt, error.reason)
            return
        self._home.remove(caller.parent, pid)
        wait_s = LINK_WAIT_S * self._slowness if len(self._queue) < QUEUED_MAX else 0.0
        delayed = _Delayed(event, caller, path, allowed, order, now, now + wait_s)
        if not self._decide(delayed, now):
            self._queue.append(delayed)
            asyncio.get_running_loop().call_at(delayed.until, self._retry)

    def _need_bytes(self, path: str) -> int:
        return self._needs.get(path, UNKNOWN_BYTES)

    def _retry_soon(self) -> None:
        if self._queue:
            asyncio.get_running_loop().call_soon(self._retry)

    def _retry(self) -> None:
        queue, self._queue = self._queue, []
        self._home.update()
        self._queue += [delayed for delayed in queue if not self._decide(delayed, time.monotonic())]

    def _decide(self, delayed: _Delayed, now: float) -> bool:
        """Start the program here or pass it to a placer.  False if it is to wait for a link."""
        owner, order = delayed.caller.owner, delayed.order
        placer = self._placers.of(owner)
        need_bytes = self._need_bytes(delayed.path)
        better = [order.node] if order else self._slots.better_hosts(now, delayed.allowed, need_bytes)
        if placer is not None and placer.is_late:
            better = []
        node = next((node for node in better if placer is not None and node in placer.nodes), 0)
        if better and node != better[0] and not (node and self._slots.has_room_on(node)):
            closed = better[: better.index(node)] if node else better
            until = min(delayed.until, max(delayed.since + LINK_WAIT_S, self._told_at + SILENT_S))
            if self._placers.open_some(owner, closed, now) and now < until - _TIMER_SLACK_S:
                return False
        attempt = ProgramAttempt(
            delayed.caller.pid, node, owner.uid, Executable(delayed.path), placer, bool(order), need_bytes
        )
        if node:
            self._catch(delayed, attempt)
        else:
            self._events.allow(delayed.event)
            self._starts.stays(attempt, NotPlaced.START_NO_LINK() if better or order else None)
        return True

    def _catch(self, delayed: _Delayed, attempt: ProgramAttempt) -> None:
        try:
            stopping = StoppingExec(self._events, delayed.event)
        except StaysHome as error:
            self._starts.stays(attempt, error.reason)
            return
        self._starts.begin(attempt)
        self._tasks.create_task(self._hold(stopping, delayed, attempt))

    async def _hold(self, stopping: StoppingExec, delayed: _Delayed, attempt: ProgramAttempt) -> None:
        waited_s = attempt.began - delayed.since

        def check() -> None:
            if delayed.order is None:
                attempt.program = check_after_exec(delayed.caller, delayed.path, self._wanted)

        try:
            deadline_ns = await stopping.make_wait(DELAY_S - min(waited_s, LINK_WAIT_S), check)
        except StaysHome as error:
            self._starts.stays(attempt, error.reason)
        except NotWanted:
            self._starts.stays(attempt, None)
        else:
            is_alike = self._loads is not None and attempt.node in self._loads.alike
            extra_ns = int(DELAY_S * (self._slowness - 1) * 1e9)
            is_compiler = attempt.program.is_compiler
            may_fork = is_compiler or not attempt.is_ordered or self._wanted.may_all_fork
            how = attempt.is_ordered, is_alike, extra_ns, may_fork, is_compiler
            self._starts.pass_on(attempt, Caught(attempt.pid, attempt.node, deadline_ns, *how))
