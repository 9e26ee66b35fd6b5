"""The balancer as a service of the daemon: feeds `BalancerCore` with samples and carries out its commands.

This module provides the tick and the verbs; the core makes all decisions.
"""

import asyncio
import contextlib
import logging
import math
import os
import time
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from random import SystemRandom
from typing import Any

import msgspec

from balancer.candidates import LOCKED
from balancer.decay import DecayRates
from balancer.events import (
    AnswerLease,
    AwaySample,
    BalancerEvent,
    ClearStatistics,
    LeaseAsked,
    LeaseReleased,
    MembersChanged,
    ProcessesEnded,
    ProcessSample,
    SettingsChanged,
    Tick,
    VectorReceived,
)
from balancer.leases import LeaseAsk
from balancer.load import local_load
from balancer.node import BalancerCore
from balancer.reasons import NotMoved
from balancer.settings import Settings
from balancer.starts.slots import slowness_of
from balancer.vetoes import PLACING_S
from migrated.survey.check import inherited_reasons
from omdiscd.admin import process_facts
from omdiscd.balancing import link_probe
from omdiscd.balancing.advice import Advice
from omdiscd.balancing.arrivals import guest_arrived
from omdiscd.balancing.away import AwayWatch
from omdiscd.balancing.budget import Budget
from omdiscd.balancing.bursts import BURST, Bursts
from omdiscd.balancing.capacity import Capacity
from omdiscd.balancing.cores import own_topology
from omdiscd.balancing.delivery import CpuDelivery
from omdiscd.balancing.explaining import Explaining, RefusalsOfUser
from omdiscd.balancing.facts import ProcessFactsOfHere
from omdiscd.balancing.gossip import LoadGossip
from omdiscd.balancing.guest_workers import GuestWorkers
from omdiscd.balancing.heard import Heard, added_flags, heard_of
from omdiscd.balancing.lending import Lending
from omdiscd.balancing.memory_watch import MemoryWatch
from omdiscd.balancing.orders import Orders
from omdiscd.balancing.programs import exemption_of_children, selection_of
from omdiscd.balancing.reservations import Reservations
from omdiscd.balancing.sampling.exits import Exits
from omdiscd.balancing.speed import estimate, keep_measuring, kept_speed
from omdiscd.cluster.node import MemberView, ThisNode
from omdiscd.configuration.sections import BalancingForm
from omdiscd.control.registry import Caller, Registry
from omdiscd.core.admin import AdminSettings
from omdiscd.io.peer_server import PeerCaller, PeerRegistry
from omdiscd.migration.service import Migration
from omdiscd.services.administration import Administration
from omprotocol.errors import MosixError
from omprotocol.reason import Reason, as_reason
from omprotocol.rhythm import PACE, next_beat
from omprotocol.timeouts import scaled

log = logging.getLogger(__name__)
TICK_S = 1.0
LOOKS_PER_TICK = 4
SUCCESSOR_S = 0.02
"""The delay of a tick after an exit, in which make or xargs starts the next job."""
SLOWEST_PACE = 5
ASK_S = scaled(1.0)
PLACE_LEASE_S = scaled(10.0)
"""The lease of a new program, which moves as soon as it has exec'd."""

StartDecisions = Callable[[Callable[[int], bool]], dict[str, object]]
"""See `StartHistory.plain`."""


class Balancing:
    """The balancing service (see `omdiscd.cluster.service.Service`)."""

    def __init__(
        self, node: ThisNode, administration: Administration, migration: Migration, form: BalancingForm
    ) -> None:
        self._node = node
        self._admin = administration.service
        self._migration = migration
        self._form = form
        self._lists = selection_of(form)
        self._facts = ProcessFactsOfHere(administration.service, migration, self._lists, migration.recalls)
        self._facts.avoided = migration.instructions.avoided
        self._lending = Lending(node.number, form, migration, node.paths.run_dir)
        migration.refuse_guests_when(self._lending.refusal_of_guests)
        self._admin.nodes.lending = self._lending
        self._delivery = CpuDelivery()
        self._capacity = Capacity()
        self._budget = Budget()
        self._tick_wanted = asyncio.Event()
        self._exits = Exits(self._report_exit)
        self._exited: set[int] = set()
        self._last_start_at = 0.0
        self._obstacles: dict[int, str] = {}
        self._count_moves: Callable[[], int] = lambda: 0
        self._starts_programs: Callable[[], bool] = lambda: False
        self._processor_model: int | None = None
        self._sample_listeners: list[Callable[[Sequence[ProcessSample], float], None]] = []
        self.refusals_of_user: RefusalsOfUser | None = None
        self._explain_start: Callable[[int], list[str]] = lambda _pid: []
        self._start_decisions: StartDecisions = lambda _may_see: {}
        incarnation = int(time.time()) & 0xFFFFFFFF
        self.core = BalancerCore(node.number, self._settings(), SystemRandom().getrandbits(63), incarnation)
        node.use_gossip(LoadGossip(self.core, self._vector, self._added_flags))
        self._admin.on_change(lambda _settings: self._settings_changed())
        self._admin.on_clear(lambda pid: self._feed(ClearStatistics(pid)))
        advice = Advice(self.core, administration.service, migration, self._feed, self._report_exits)
        self._orders = Orders(node, migration, self._facts, advice, self._feed)
        self._orders.tick_soon = self._tick_wanted.set
        self._away = AwayWatch(migration, self._orders.shim_time.cpu_s_of)
        self._guest_workers = GuestWorkers(self.core, node, migration, advice, self._facts)
        self._memory = MemoryWatch(self.core, self._capacity, self._try_tick)
        self.reservations = Reservations(self.core, self._capacity, node, migration)
        migration.take_advice_of(advice)
        migration.on_attempt(self._guest_workers.note_move)
        migration.on_attempt(lambda move: None if move.cause else self._facts.failed_moves.has_moved(move.pid))
        migration.reserve_memory_with(self.reservations)

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Add the verbs of balancing."""
        explaining = Explaining(self.core, self._node, self._migration, self._facts, self._why_off)
        explaining.explain_start = self._explain_start
        explaining.refusals_of_user = self.refusals_of_user
        explaining.register(verbs, peer_verbs)
        verbs.add("balancing.decisions", self._decisions, "anyone")
        verbs.add("balancing.lending", self._lending_state, "anyone")
        self._guest_workers.register(peer_verbs)
        self.reservations.register(peer_verbs)
        peer_verbs.add(link_probe.VERB, link_probe.answer_probe)
        peer_verbs.add("lease-ask", self._lease_asked)
        peer_verbs.add("lease-release", self._lease_released)

    async def run(self) -> None:
        """Tick until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            self._orders.tasks = tasks
            tasks.create_task(self._away.run(), name="usage of processes away")
            tasks.create_task(self._lending.run(), name="lending")
            tasks.create_task(self._guest_workers.run(), name="workers of guests")
            tasks.create_task(self.reservations.run(), name="memory of placed jobs")
            await self._init_speed(tasks)
            tasks.create_task(self._memory.run(), name="memory watch")
            tasks.create_task(self._tick_on_demand(), name="ticks after exits")
            load_average = os.open("/proc/loadavg", os.O_RDONLY | os.O_CLOEXEC)
            try:
                await self._tick_forever(Bursts(load_average))
            finally:
                os.close(load_average)
                self._exits.watch(())

    async def _tick_forever(self, bursts: Bursts) -> None:
        due = 0.0  # by the clock: on a saturated node, beats are missed
        while True:
            started = bursts.started()
            is_burst = started >= BURST and not self.core.are_all_brief
            if (now := time.monotonic()) >= due:
                due = now + PACE.of(TICK_S) * (1 - 0.5 / LOOKS_PER_TICK)
                self._try_tick()
            elif is_burst or self.core.wants_tick(started, now):
                self._extra_tick()
            await next_beat(PACE.of(TICK_S) if PACE.is_slowed() else TICK_S / LOOKS_PER_TICK)

    async def _tick_on_demand(self) -> None:
        while True:
            await self._tick_wanted.wait()
            await asyncio.sleep(SUCCESSOR_S)
            self._tick_wanted.clear()
            self._extra_tick()

    def _extra_tick(self) -> None:
        now = time.monotonic()
        if not PACE.is_slowed() and self._budget.allows(self.core.settings.cpus, now):
            before_s = time.thread_time()
            self._try_tick()
            self._budget.spend(time.thread_time() - before_s)

    def _try_tick(self) -> None:
        try:
            self._tick()
        except OSError:  # a process or cgroup vanished unexpectedly; the next tick will sample again
            log.exception("balancer.tick_failed")

    async def _init_speed(self, tasks: asyncio.TaskGroup) -> None:
        """Measure the CPU speed before gossiping it: by BogoMIPS a node may look twice as fast as it is and attract
        jobs.
        """
        state_dir = self._node.paths.state_dir
        if (speed := kept_speed(state_dir)) is None:
            speed = await asyncio.to_thread(estimate)
        self._admin.speed_is(speed)
        tasks.create_task(keep_measuring(state_dir, self._admin.speed_is), name="speed")

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """Pass the live members and their incompatibilities to the core."""
        alive = tuple(view.node for view in self._node.members() if view.is_up and view.state != "joining")
        self._obstacles[member.node] = self._migration.obstacle_to(member.node)
        if self._obstacles[member.node] and not self._migration.obstacle_to_any(member.node):
            self._facts.portable_only |= {member.node}
        else:
            self._facts.portable_only -= {member.node}
        self._feed(MembersChanged(alive, {node: why for node in alive if (why := self._obstacles.get(node))}))

    @property
    def portable_only(self) -> frozenset[int]:
        """The nodes that are incompatible only by AVX-512, and so take portable jobs and placed programs."""
        return self._facts.portable_only

    def count_moves_by(self, count: Callable[[], int]) -> None:
        """Set the function whose migration count is gossiped with the load."""
        self._count_moves = count

    def start_programs_while(self, accepts: Callable[[], bool], processor_model: int | None = None) -> None:
        """Set the function that says whether this node accepts programs placed at exec. It is asked every tick."""
        self._starts_programs, self._processor_model = accepts, processor_model

    def on_sample(self, listener: Callable[[Sequence[ProcessSample], float], None]) -> None:
        """Add a function that gets the busy processes of each tick, and the time at which they were sampled."""
        self._sample_listeners.append(listener)

    def away_samples(self) -> Sequence[AwaySample]:
        """What the hosts have last reported of this node's moved processes."""
        return self._away.samples()

    def earlier_failure(self, pid: int) -> str:
        """Why the last move of a local process has failed, once that no longer keeps it here; otherwise empty."""
        return self._facts.failed_moves.earlier(self.core.processes.root_of(pid), time.monotonic())

    def why_stays(self, pid: int, *, with_survey: bool) -> Reason:
        """The reason that `explain` gives for a local process now, with its advice; empty if the process is to move."""
        now = time.monotonic()
        obstacles, advice = self._facts.obstacles(self.core.processes.root_of(pid), now) if with_survey else ([], "")
        known = obstacles[0] if obstacles else self._why_off() or self.earlier_failure(pid)
        first = as_reason(known or self.core.explain(pid, None, now).reason)
        words = "; ".join(obstacles) or first.removeprefix("cannot move: ")
        return Reason(words, first.code, first.details, advice=advice or first.advice)

    def why_jobs_stay(self, pid: int) -> str:
        """Why no child of a local process would leave by itself, whatever it runs; empty if one may."""
        if why := self._why_off() or ("the policy is none in openmosix.toml" if self._form.policy == "none" else ""):
            return why
        try:
            rules = self._admin.processes.rules(pid)
            if rules.lock or rules.decay == "iojob":
                return LOCKED if rules.lock else "it is an I/O job (by mosrun -i or iojob)"
            if reasons := inherited_reasons(pid):
                return f"the programs of this process cannot move ({reasons[0].sentence})"
            return exemption_of_children(pid, self._lists.for_job(has_consent=rules.consent))
        except MosixError, OSError:  # it has ended, or is in another PID namespace
            return ""

    def spare_children_of(self, is_placeable: Callable[[int], bool]) -> None:
        """Set the function that says of a PID whether its program is placed, so that its young children do not move.

        Except for compilers, they do move once no more jobs start: placement then cannot fill the other nodes.
        """
        self._facts.is_placeable, self._facts.are_jobs_starting = is_placeable, self._are_jobs_starting

    def _are_jobs_starting(self) -> bool:
        return time.monotonic() - self._last_start_at < PLACING_S * slowness_of(self.core.settings.cpus)

    def note_placement(self) -> None:
        """A program was placed here or from here.  Home then fills free processors itself, without extra ticks.

        A node with a part of a processor also ticks less often.  A whole factor keeps its timers on common beats.
        """
        factor = min(SLOWEST_PACE, int(slowness_of(self.core.settings.cpus)))
        PACE.slow_down(factor, PLACING_S * factor)
        self.reservations.note_placement()
        self._last_start_at = time.monotonic()

    def note_placed_worker(self, pid: int, node: int, program: str) -> None:
        """Have a placed worker brought home, as a moved one is, if it does not pay there."""
        self._away.add_placed(pid)
        self.core.returns.placed(pid, node, program, time.monotonic())

    def tell_of_starts(self, explain: Callable[[int], list[str]], decisions: StartDecisions) -> None:
        """Set the functions that add to `explain` and `balancing.decisions` what was decided at exec."""
        self._explain_start, self._start_decisions = explain, decisions

    def announce_by(self, gossip_to: Callable[[Iterable[int]], None]) -> None:
        """Set the function that sends the load vector to some members at once."""
        self._orders.gossip_to = gossip_to

    def heard(self, node: int) -> Heard | None:
        """The latest gossiped facts of a node, or None."""
        known = self.core.gossip.table.get(node)
        return heard_of(*known) if known is not None else None

    def _added_flags(self) -> int:
        return added_flags(self._admin.settings, self._count_moves())

    @property
    def local(self) -> int:
        """Load of this node in openMosix's unit (a `LoadSource` of administration)."""
        core = self.core
        settings = core.settings
        return round(local_load(core.filters, 0.0, settings.speed, settings.cpus, core.efficiency))

    @property
    def utilizability(self) -> int:
        """The usable CPU capacity in per cent: 100 per CPU, less while the node is paging."""
        return round(100 * self.core.settings.cpus * self.core.efficiency)

    def sample(self, speed: int) -> None:
        """Do nothing: `LoadSource` requires this method, but the core takes its own samples."""

    def _tick(self) -> None:
        now = time.monotonic()
        self._capacity.look(now)
        settings = self._settings()
        if settings != self.core.settings:
            self._feed(SettingsChanged(settings))
        self._report_arrivals()
        core = self.core
        is_running_out = self._memory.is_running_out or bool(core.pauses)
        share = math.inf if is_running_out else core.largest_share()
        samples = self._facts.sample(
            now, core.node, core.members, core.runs.is_too_short, is_running_out=is_running_out, largest_share=share
        )
        processes = [sample for sample in samples if not sample.is_idle]
        total, used = self._memory.look(time.monotonic())
        self._last_start_at = max([self._last_start_at, *(now - one.age_s for one in processes if one.program)])
        self._delivery.observe(processes, settings.cpus, now)
        away = self._away.samples()
        self._exited &= {sample.pid for sample in away}  # a process is listed as away until its shim has gone too
        away = tuple(sample for sample in away if sample.pid not in self._exited)
        used += self._facts.held_bytes
        is_short = self._delivery.is_short
        guests = self._lending.measure_guests(core.processes, now)
        tick = Tick(
            tuple(samples),
            total,
            used,
            away,
            is_short=is_short,
            guests=guests,
            mem_for_guests=self._capacity.spare_for_guests(),
            mem_growth_per_s=self._memory.growth_per_s,
        )
        self._feed(tick)
        if not (self._orders.is_probing or self._admin.settings.stopped) and (peer := core.link_to_probe(now)):
            self._orders.probe(peer, core.peers.links)
        self._lending.observe(core.processes, now)
        if self._lending.is_owner_active and not settings.block:
            self._settings_changed()
        for listener in self._sample_listeners:
            listener(processes, now)
        jobs = [sample.pid for sample in processes if sample.program or self._facts.is_guest(sample.pid)]
        self._exits.watch([*core.departures.pids(), *(sample.pid for sample in away), *jobs])

    def _settings_changed(self) -> None:
        self._feed(SettingsChanged(self._settings()))
        self._migration.guests()  # this opens or closes the gates of the standing jails at once

    def _report_arrivals(self) -> None:
        """Report new guests to the core, so that their leases are released and do not block the next request."""
        for guest in self._facts.new_guests():
            self._feed(guest_arrived(guest))
            self.reservations.arrived(guest.home, guest.home_pid)
            if guest.is_placed:
                self.note_placement()

    def _report_exit(self, pid: int) -> None:
        self._exited.add(pid)
        self._feed(ProcessesEnded((pid,)))

    def _report_exits(self) -> None:
        """Report processes that have exited since the last tick, so that they no longer count as load."""
        counted = (*self.core.processes.tracked, *self.core.placing.known())
        gone = tuple(pid for pid in counted if not Path(f"/proc/{pid}").exists())
        if gone:
            self._feed(ProcessesEnded(gone))

    def _vector(self, event: VectorReceived, now: float) -> None:
        self._orders.carry_out(self.core.handle(event, now))

    def _feed(self, event: BalancerEvent) -> None:
        self._orders.carry_out(self.core.handle(event, time.monotonic()))

    async def _lease_asked(self, peer: PeerCaller, args: dict[str, Any]) -> dict[str, Any]:
        try:
            ask = msgspec.convert(args.get("ask"), LeaseAsk)
        except msgspec.ValidationError as error:
            raise MosixError("bad-request", f"The request for a lease cannot be read: {error}.") from None
        ask = msgspec.structs.replace(ask, asker=peer.node)
        self._report_arrivals()
        self._report_exits()
        for command in self.core.handle(LeaseAsked(ask), time.monotonic()):
            if isinstance(command, AnswerLease):
                return {"granted": command.granted, "load": command.load, "reason": command.reason}
        raise MosixError("internal", "The balancer gave no answer.")

    async def _lease_released(self, peer: PeerCaller, args: dict[str, Any]) -> dict[str, Any]:
        ask_id = args.get("ask_id")
        if isinstance(ask_id, int):
            self._feed(LeaseReleased(asker=peer.node, ask_id=ask_id))
        return {}

    async def _decisions(self, caller: Caller, _args: dict[str, Any]) -> dict[str, Any]:
        decisions: list[Any] = self.core.ring.plain()
        if not caller.is_admin:  # a view describes the processes of all users
            decisions = [one | {"view": {}} for one in decisions if _is_about(one["choice"], caller.uid)]
        return {"now": time.monotonic(), "decisions": decisions, **self._start_decisions(caller.may_act_for)}

    async def _lending_state(self, _caller: Caller, _args: dict[str, Any]) -> dict[str, Any]:
        return {"lent": self._lending.is_on, "owner_active": self._lending.is_owner_active}

    def _why_off(self) -> str:
        if self._admin.settings.stopped:
            return NotMoved.NODE_STOPPED()
        return "" if self._form.automatic else NotMoved.NOT_AUTOMATIC()

    def _settings(self) -> Settings:
        settings: AdminSettings = self._admin.settings
        form = self._form
        return Settings(
            policy=form.policy,
            speed=self._admin.speed,
            cpus=self._capacity.processors,
            topology=own_topology(),
            stay=settings.stay or not form.automatic,
            lstay=settings.lstay,
            block=settings.block or self._lending.is_owner_active,
            quiet=settings.quiet,
            draining=settings.drain,
            decay=DecayRates(settings.decayinterval, settings.slowdecay, settings.fastdecay),
            ask_timeout_s=ASK_S,
            place_lease_s=PLACE_LEASE_S,
            starts_programs=self._starts_programs(),
            processor_model=self._processor_model,
            allowance=form.allowance,
        )


def _is_about(choice: dict[str, Any], uid: int) -> bool:
    """Whether a decision concerns a process of that user which still exists."""
    with contextlib.suppress(MosixError, OSError):
        return "pid" in choice and process_facts.owner(choice["pid"]) == uid
    return False
