"""The placement service: learns which programs to place, and tells the catcher what the daemon knows.

No start depends on it.  Without its messages the catcher places nothing, and the programs run at home.
"""

import asyncio
import contextlib
import logging
import os
import time
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Final

from msgspec.structs import replace

from balancer.events import ProcessSample
from balancer.facts import PeerFacts
from balancer.reasons import StartsHere
from balancer.speed import relative_speed
from balancer.starts.admission import placers_for
from balancer.starts.lifetimes import PROGRAMS_MAX, Executable, Lifetimes, PlacedRun
from balancer.starts.memory_needs import MemoryNeeds, RunSize
from balancer.starts.slots import NodeSize
from migrated.catch.description import JobOwner
from migrated.catch.exec_events import ProgramFile, markable
from migrated.catch.messages import BEAT_S
from migrated.core.reasons.placing import HOST_LOST
from migrated.core.recall import Cause
from omdiscd.balancing.plugin import Balancing
from omdiscd.balancing.programs import is_excluded, selection_of
from omdiscd.cluster.node import MemberView, ThisNode
from omdiscd.configuration.sections import BalancingForm
from omdiscd.control.registry import Caller, Registry
from omdiscd.core.admin_process import ProcessRules
from omdiscd.io.peer_server import PeerRegistry
from omdiscd.migration.service import Migration
from omdiscd.placement.busy_jobs import busy_job, executable_of, fits_message, own_and_parents_file, source_of
from omdiscd.placement.catcher_process import CatcherProcess
from omdiscd.placement.history import StartHistory
from omdiscd.placement.home_load import COUNTED_MAX
from omdiscd.placement.messages import (
    CatchFollowed,
    CatchLoads,
    CatchPrograms,
    CatchReport,
    CatchRules,
    FromCatcher,
    LinkOutcome,
    LinkWanted,
    OrderTaken,
    PoolPlanned,
    StillOpening,
)
from omdiscd.placement.ordered_starts import OrderedStarts
from omdiscd.placement.pool_starts import PoolStarts
from omdiscd.placement.processor_model import processor_model
from omdiscd.placement.programs_file import load_programs, save_programs
from omdiscd.services.administration import Administration
from omprotocol.errors import MosixError
from omprotocol.job_stays import JobStay
from omprotocol.timeouts import scaled

log = logging.getLogger(__name__)

OPEN_S: Final = scaled(20.0)
EXPECT_S: Final = scaled(1.0)
RULES_MAX: Final = 2048
"""With more processes that have settings of their own, nothing is placed: the catcher could not be told of all."""
OBSERVED_MAX: Final = 32
FILES_VALID_S: Final = 2.0
"""On a busy node, how soon a program that was rebuilt is marked again."""
WORKERS_MAX: Final = 1 << 16
_BUSY: Final = 0.5
_FREE_BYTES, _FREE_SHARE = 256 << 20, 0.1


class PlacementService:
    """See `omdiscd.cluster.service.Service`."""

    def __init__(
        self,
        node: ThisNode,
        administration: Administration,
        migration: Migration,
        balancing: Balancing,
        form: BalancingForm,
    ) -> None:
        self._node, self._admin, self._migration, self._form = node, administration.service, migration, form
        self._core, self._note_placement = balancing.core, balancing.note_placement
        self._balancing, self._model = balancing, processor_model()
        self._start_listeners: list[Callable[[str, int], None]] = []
        self.note_stays: Callable[[list[JobStay]], None] = lambda _stays: None
        """Gets the stays of the runs of marked programs, when they begin and when they end."""
        self.note_report: Callable[[CatchReport], None] = lambda _report: None
        """Gets each report of the catcher."""
        self.is_crowded = True
        """Whether a process waited for a processor at the last sample.  True if that is not known."""
        self._followed = CatchFollowed()
        balancing.start_programs_while(migration.can_start_programs, self._model)
        self._lists = selection_of(form)
        self._admin.placement.is_excluded = lambda pid: is_excluded(pid, self._lists)
        if not form.place_at_exec:
            return
        self._allows_all = form.place_at_exec == "all"
        self._lifetimes = Lifetimes(load_programs(node.paths.state_dir))
        self._stored = set(self._lifetimes.programs)
        self._needs = MemoryNeeds()
        balancing.reservations.need_bytes = self._needs.need_bytes
        self._history = StartHistory(self._lifetimes)
        self._catcher = CatcherProcess(node.paths.run_dir, self._tell_all, self._heard)
        self._orders = OrderedStarts(migration, self._open_link, self._catcher.send)
        self._pools = PoolStarts(self._lifetimes, migration.recalls, balancing, self._begin_link, self._catcher.send)
        self._tasks: asyncio.TaskGroup | None = None
        self._has_hosts, self._files_due, self._files_told = asyncio.Event(), asyncio.Event(), asyncio.Event()
        self._files: list[ProgramFile] = []
        self._files_at = 0.0
        self._busy: dict[int, float] = {}
        self._sampled_at = 0.0
        self._told: dict[type, CatchPrograms | CatchRules] = {}
        self._has_too_many_rules = False
        self._is_checking_sources = False
        self._opening = 0
        self._host_ranks: dict[int, int] = {}
        """By node, in the order of the first links.  The placers of an owner take the hosts in turn."""
        self._next_beat: asyncio.TimerHandle | None = None
        balancing.on_sample(self._sampled)
        balancing.spare_children_of(self._is_placeable)
        balancing.tell_of_starts(self._explain, self._history.plain)
        self._admin.on_change(lambda _settings: self._tell())
        self._admin.processes.on_change(self._tell)
        self._admin.placement.order_start = self._order

    def on_start(self, listener: Callable[[str, int], None]) -> None:
        """Call `listener` with the program's path and the host whenever a process has been placed."""
        self._start_listeners.append(listener)

    def follow(self, followed: CatchFollowed) -> bool:
        """Tell the catcher whose runs to report.  False if there is no catcher to answer."""
        self._followed = followed
        return bool(self._form.place_at_exec) and self._catcher.send(followed)

    def takes_children_along(self, uid: int, program: Executable) -> bool:
        """Whether the program's runs are placed as a whole, or would be on a busy node."""
        if program.profile.is_driver or not self._form.place_at_exec:
            return program.profile.is_driver
        return program in self._lifetimes.programs and not self._lifetimes.rest_of(uid, program, time.monotonic())

    def why_not_placed(self, uid: int, program: Executable) -> str:
        """Why no run of this user's program is started on another node now; empty if nothing is known against it."""
        if not self._form.place_at_exec:
            return StartsHere.PLACEMENT_OFF()
        rest = self._lifetimes.rest_of(uid, program, now := time.monotonic())
        return self._why_none_is_placed(now) or (rest.why if rest else "")

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Add the verbs of placement."""
        verbs.add("placement.expect", self._expect, "anyone")
        verbs.add("placement.pool", self._pool, "anyone")

    async def _pool(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        """A process that is away reaches the daemon through its shim, and starts its workers on its host."""
        if type(workers := args.get("workers")) is not int or not 0 < workers <= WORKERS_MAX:
            raise MosixError("bad-request", f"A number of workers from 1 to {WORKERS_MAX} is expected.")
        is_possible = self._form.place_at_exec and args.get("pid") == caller.pid
        return {"planned": await self._pools.prepare(caller.pid, workers) if is_possible else 0}

    async def _expect(self, _caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        """Answers once the catcher has been told.  Any user can make a program known anyway, by running it."""
        paths = args.get("programs")
        if not isinstance(paths, list) or len(paths) > PROGRAMS_MAX or not all(isinstance(one, str) for one in paths):
            raise MosixError("bad-request", f"A list of at most {PROGRAMS_MAX} paths is expected.")
        programs = (Executable(path) for path in paths if path.startswith("/") and "\0" not in path)
        if self._form.place_at_exec and (new := self._lifetimes.expect(filter(fits_message, programs))):
            for program in new:
                log.info("placement.learned", extra={"program": program.path})
            self._files_told.clear()
            self._files_due.set()
            with contextlib.suppress(TimeoutError):  # the first runs then start at home
                await asyncio.wait_for(self._files_told.wait(), EXPECT_S)
        return {}

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """The members reach it with the balancer's next sample."""

    async def run(self) -> None:
        """Serve until cancelled.  A node has no catcher before it has seen a host."""
        if self._form.place_at_exec:
            async with asyncio.TaskGroup() as self._tasks:
                await self._has_hosts.wait()
                self._tasks.create_task(self._catcher.run(), name="catcher")
                await self._keep_files()

    async def _keep_files(self) -> None:
        """Find the files of the programs, and store the programs, outside the event loop."""
        while True:
            self._files_due.clear()
            programs, self._files_at = self._lifetimes.programs, time.monotonic()
            self._files = await asyncio.to_thread(_files_of, {program.path for program in programs})
            self._tell()
            if not self._files_due.is_set():
                self._files_told.set()
            if set(programs) != self._stored:
                self._stored = set(programs)
                await asyncio.to_thread(save_programs, self._node.paths.state_dir, programs)
            await self._files_due.wait()

    def _sampled(self, samples: Sequence[ProcessSample], now: float) -> None:
        tracked = self._core.processes.tracked
        demands = ((one, tracked[one.pid].demand) for one in samples if not one.yields and one.pid in tracked)
        busy = [(one, demand) for one, demand in demands if demand >= _BUSY][:COUNTED_MAX]
        self._busy, self._sampled_at = {one.pid: demand for one, demand in busy}, now
        load, cpus = sum(self._busy.values()), self._core.settings.cpus
        cpu_s, delay_s = sum(one.cpu_s for one, _ in busy), sum(one.run_delay_s for one, _ in busy)
        self._lifetimes.observe_delivery(cpu_s, delay_s, min(1.0, cpus / max(1.0, load)))
        if self._has_hosts.is_set():
            self._note_sizes([one for one, _ in busy[:OBSERVED_MAX]])
        self.is_crowded = load > max(1.0, self._core.settings.fast_cpus) + _BUSY
        if self.is_crowded and not self._why_off() and self._hosts(now):
            self._learn([one for one, _ in busy if one.program and not one.locked][:OBSERVED_MAX], now)
        self._tell()

    def _note_sizes(self, samples: list[ProcessSample]) -> None:
        known = self._needs.paths_of
        runs = {one.pid: RunSize(known(one.pid) or own_and_parents_file(one.pid), one.rss_bytes) for one in samples}
        self._needs.observe(runs, {program.path for program in self._lifetimes.programs})

    def _learn(self, samples: list[ProcessSample], now: float) -> None:
        known = self._lifetimes.programs
        jobs = {one.pid: job for one in samples if (job := busy_job(one.pid, one.cpu_s, is_streaming=one.is_streaming))}
        for program in self._lifetimes.observe(jobs.values(), now):
            log.info("placement.learned", extra={"program": program.path})
        if set(self._lifetimes.programs) != set(known) or now - self._files_at > FILES_VALID_S:
            self._files_due.set()
        runs = {(job.uid, job.program): pid for pid, job in jobs.items()}
        sources = {run: source_of(pid) for run, pid in runs.items() if self._lifetimes.rest_of(*run, now)}
        if sources and not self._is_checking_sources:
            self._is_checking_sources = True
            self._spawn(self._check_sources(sources))

    async def _check_sources(self, sources: dict[tuple[int, Executable], str]) -> None:
        """End the rests of programs that have been edited or rebuilt.  A user's file system may block."""
        for run, path in sources.items():
            with contextlib.suppress(OSError):  # it is no file, as in `sh -c`
                age_s = time.time() - (await asyncio.to_thread(os.stat, path)).st_ctime
                self._lifetimes.note_change(*run, time.monotonic() - max(0.0, age_s))
        self._is_checking_sources = False

    def _is_placeable(self, pid: int) -> bool:
        try:
            program, uid = executable_of(pid), os.stat(f"/proc/{pid}").st_uid
        except OSError:  # it has ended
            return False
        is_marked = not self._why_off() and any(file.path == program.path for file in self._files)
        is_marked &= not program.learned_as.variant
        return is_marked and self._lifetimes.rest_of(uid, program, time.monotonic()) is None

    def _why_off(self) -> str:
        settings = self._core.settings
        if self._has_too_many_rules:
            return StartsHere.TOO_MANY_RULES(count=RULES_MAX)
        if settings.stay or settings.lstay or self._admin.settings.stopped or settings.policy == "none":
            return StartsHere.NOTHING_LEAVES()
        return self._catcher.problem

    def _hosts(self, now: float) -> list[NodeSize]:
        core = self._core
        crossing = self._balancing.portable_only
        peers = filter(_takes_jobs, core.peers.facts(core.gossip, core.trust, now, homes=crossing))
        return [
            NodeSize(
                one.node, one.cpus, one.speed, one.load, one.mem_free, one.limits_cpus, one.topology, one.link.is_slow
            )
            for one in peers
        ]

    def _tell_all(self) -> None:
        self._told.clear()
        if self._followed.commands:
            self._catcher.send(self._followed)
        self._tell()

    def _tell(self) -> None:
        now = time.monotonic()
        if hosts := self._hosts(now):
            self._has_hosts.set()
        lifetimes, settings = self._lifetimes, self._core.settings
        programs = self._files, frozenset(lifetimes.programs), frozenset(lifetimes.resting(now))
        needs = [self._needs.need_bytes(file.path) for file in self._files]
        bars = lifetimes.bars({host.node: self._core.peers.links.of(host.node) for host in hosts}, now)
        wanted = CatchPrograms(*programs, self._lists, self._allows_all, needs, bars)
        for message in (wanted, self._rules(hosts)):
            if self._told.get(type(message)) != message and self._catcher.send(message):
                self._told[type(message)] = message
        home = NodeSize(self._node.number, settings.cpus, relative_speed(settings.speed), topology=settings.topology)
        models = ((host.node, self._core.gossip.fields_of(host.node, now).processor_model) for host in hosts)
        alike = frozenset(node for node, model in models if model is not None and model == self._model)
        hosts = [] if self._why_off() else hosts
        own = self._node.profile_of(self._node.number)
        wider = frozenset() if own is None or own.processor.has_avx512 else self._balancing.portable_only
        self._catcher.send(CatchLoads(self._sampled_at, home, hosts, self._busy if hosts else {}, alike, wider))

    def _rules(self, hosts: list[NodeSize]) -> CatchRules:
        ruled = self._admin.processes.all_rules()
        allowed = {who.pid: _allowed(rules, hosts) for who, rules in ruled.items()}
        consenting = frozenset([who.pid for who, rules in ruled.items() if rules.consent][:RULES_MAX])  # oldest first
        is_needed = any(nodes is not None for nodes in allowed.values())
        self._has_too_many_rules = (
            is_needed and sum(1 + len(nodes or ()) // 2 for nodes in allowed.values()) > RULES_MAX
        )
        return CatchRules(allowed if is_needed and not self._has_too_many_rules else {}, consenting)

    def _heard(self, message: FromCatcher) -> None:
        match message:
            case LinkWanted(owner, node, for_compilers):
                if for_compilers:  # a build begins: extra ticks would sample all its compilers while the hosts wait
                    self._note_placement()
                self._spawn(self._open_link(owner, node, for_compilers=for_compilers))
            case OrderTaken(pid):
                self._orders.was_taken(pid)
            case PoolPlanned():
                self._pools.was_planned(message)
            case CatchReport():
                self._note(message)

    def _note(self, report: CatchReport) -> None:
        self.note_stays(report.stays)
        report.events = [self._history.add(event) for event in report.events]
        self.note_report(report)
        for event in report.events:
            if event.what == "placed" and not event.is_ordered:
                self._note_placement()
                if event.program.is_worker:
                    self._pools.was_placed(event)
            if event.what == "placed":
                for listener in self._start_listeners:
                    listener(event.path, event.node)
            is_worth_a_move = event.what != "placed" and event.why and event.code not in (Cause.MEMORY, HOST_LOST.code)
            if event.is_ordered and not self._orders.settle(event) and is_worth_a_move:
                self._spawn(self._orders.send_again(event.pid, event.node))
        for run in report.runs:
            self._note_run(replace(run, has_slow_link=self._core.peers.links.of(run.node).is_slow), time.monotonic())

    def _note_run(self, run: PlacedRun, now: float) -> None:
        on_host = self._lifetimes.host_rest_of(run, now)
        whose = {"program": run.program.path, "uid": run.uid}
        if rest := self._lifetimes.note(run, now):
            log.info("placement.resting", extra={**whose, "why": rest.why})
        elif not on_host and (rest := self._lifetimes.host_rest_of(run, now)):
            log.info("placement.resting_on_host", extra={**whose, "node": run.node, "why": rest.why})
        if rest:
            self._tell()

    def _spawn[Result](self, work: Coroutine[Any, Any, Result]) -> asyncio.Task[Result]:
        assert self._tasks is not None
        return self._tasks.create_task(work)

    def _begin_link(self, owner: JobOwner, node: int) -> asyncio.Task[bool]:
        return self._spawn(self._open_link(owner, node))

    async def _open_link(self, owner: JobOwner, node: int, *, for_compilers: bool = False) -> bool:
        placer = self._host_ranks.setdefault(node, len(self._host_ranks)) % placers_for(self._core.settings.cpus)
        self._opening += 1
        if self._opening == 1:
            self._beat()
        try:
            is_open = await self._try_link(owner, node, placer, for_compilers=for_compilers)
        finally:
            self._opening -= 1
            if not self._opening and self._next_beat is not None:
                self._next_beat.cancel()
        self._catcher.send(LinkOutcome(owner, node, is_open, placer))
        return is_open

    def _beat(self) -> None:
        self._catcher.send(StillOpening())
        self._next_beat = asyncio.get_running_loop().call_later(BEAT_S, self._beat)

    async def _try_link(self, owner: JobOwner, node: int, placer: int, *, for_compilers: bool) -> bool:
        for _attempt in range(2):
            try:
                async with asyncio.timeout(OPEN_S):
                    await self._migration.open_standing(owner, node, for_compilers=for_compilers, placer=placer)
                self._history.note_link(owner.uid, node, "")
                return True
            except (MosixError, OSError) as error:
                if isinstance(error, MosixError) and error.code == "shim-lost":
                    continue  # an idle placer was just exiting
                why = str(error) or f"node {node} did not answer in time"
                log.info("placement.no_link", extra={"uid": owner.uid, "node": node, "why": why})
                self._history.note_link(owner.uid, node, why)
            break
        return False

    async def _order(self, pid: int, node: int, program: str) -> asyncio.Future[bool] | None:
        self._tell()
        if self._catcher.problem or all(host.node != node for host in self._hosts(time.monotonic())):
            return None
        return await self._orders.order(pid, node, program)

    def _explain(self, pid: int) -> list[str]:
        now = time.monotonic()
        return self._history.explain(pid, self._why_none_is_placed(now), now)

    def _why_none_is_placed(self, now: float) -> str:
        return self._why_off() or ("" if self._hosts(now) else StartsHere.NO_HOSTS_NOW())


def _files_of(paths: set[str]) -> list[ProgramFile]:
    return [file for path in sorted(paths) if (file := markable(path)) is not None and file.path == path]


def _takes_jobs(peer: PeerFacts) -> bool:
    has_memory = peer.mem_free >= min(_FREE_BYTES, _FREE_SHARE * peer.mem_total)
    return bool(peer.starts_programs) and has_memory and not (peer.refuses or peer.distrust)


def _allowed(rules: ProcessRules, hosts: list[NodeSize]) -> frozenset[int] | None:
    if rules.lock or rules.decay == "iojob":
        return frozenset()
    return frozenset(host.node for host in hosts if rules.allows(host.node)) if rules.migfilter else None
