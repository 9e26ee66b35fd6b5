"""The balancer as a service of the daemon: feeds `BalancerCore` with samples and carries out its commands.

This module provides the tick and the verbs; the core makes all decisions.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import os
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from random import SystemRandom
from typing import Any

import msgspec

from balancer.decay import DecayRates
from balancer.events import (
    AnswerLease,
    ClearStatistics,
    Event,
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
from balancer.settings import Settings
from omdiscd.admin.plugin import Administration
from omdiscd.balancing.advice import Advice
from omdiscd.balancing.arrivals import guest_arrived
from omdiscd.balancing.away import AwayWatch
from omdiscd.balancing.bursts import Bursts
from omdiscd.balancing.capacity import Capacity
from omdiscd.balancing.delivery import Delivery
from omdiscd.balancing.explaining import Explaining
from omdiscd.balancing.facts import ProcessFactsOfHere
from omdiscd.balancing.gossip import LoadGossip
from omdiscd.balancing.heard import Heard, added_flags, heard_of
from omdiscd.balancing.lending import Lending
from omdiscd.balancing.orders import Orders
from omdiscd.balancing.programs import selection_of
from omdiscd.balancing.settings import BalancingForm
from omdiscd.balancing.speed import estimate, kept_speed, measure
from omdiscd.control.registry import Caller, Registry
from omdiscd.core.admin import AdminSettings
from omdiscd.io.peer_server import PeerCaller, PeerRegistry
from omdiscd.migration import Migration
from omdiscd.node import MemberView, Node
from omprotocol.errors import MosixError
from omprotocol.rhythm import next_beat
from omprotocol.timeouts import scaled

log = logging.getLogger(__name__)
TICK_S = 1.0
LOOKS_PER_TICK = 4
NEW_CROWD_S = 6.0
"""An overload younger than this is sampled more often, so that a lasting one is recognised and spread sooner."""
ASK_S = scaled(1.0)
PLACE_LEASE_S = scaled(10.0)
"""The lease of a new program, which moves as soon as it has exec'd."""


class Balancing:
    """The balancing service (see `omdiscd.service.Service`)."""

    def __init__(self, node: Node, administration: Administration, migration: Migration, form: BalancingForm) -> None:
        self._node = node
        self._admin = administration.service
        self._migration = migration
        self._form = form
        self._facts = ProcessFactsOfHere(administration.service, migration, selection_of(form), migration.recalls)
        self._lending = Lending(node.number, form, migration, node.paths.run_dir)
        migration.refuse_guests_when(self._lending.refusal_of_guests)
        self._delivery = Delivery()
        self._capacity = Capacity()
        self._away = AwayWatch(migration)
        self._obstacles: dict[int, str] = {}
        self._count_moves: Callable[[], int] = lambda: 0
        incarnation = int(time.time()) & 0xFFFFFFFF
        self.core = BalancerCore(node.number, self._settings(), SystemRandom().getrandbits(63), incarnation)
        node.use_gossip(LoadGossip(self.core, self._vector, self._added_flags))
        self._admin.on_change(lambda _settings: self._feed(SettingsChanged(self._settings())))
        self._admin.on_clear(lambda pid: self._feed(ClearStatistics(pid)))
        advice = Advice(self.core, administration.service, migration, self._feed, self._report_exits)
        self._orders = Orders(node, migration, self._facts, advice, self._feed)
        migration.take_advice_of(advice)

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Add the verbs of balancing."""
        explaining = Explaining(self.core, self._node, self._migration, self._facts, self._why_off)
        explaining.register(verbs, peer_verbs)
        verbs.add("balancing.decisions", self._decisions, "admin")
        verbs.add("balancing.lending", self._lending_state, "anyone")
        peer_verbs.add("lease-ask", self._lease_asked)
        peer_verbs.add("lease-release", self._lease_released)

    async def run(self) -> None:
        """Tick until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            self._orders.tasks = tasks
            tasks.create_task(self._away.run(), name="usage of processes away")
            tasks.create_task(self._lending.run(), name="lending")
            await self._init_speed(tasks)
            load_average = os.open("/proc/loadavg", os.O_RDONLY | os.O_CLOEXEC)
            try:
                await self._tick_forever(Bursts(load_average))
            finally:
                os.close(load_average)

    async def _tick_forever(self, bursts: Bursts) -> None:
        for poll in itertools.cycle(range(LOOKS_PER_TICK)):
            try:
                if bursts.has_begun() or poll == 0 or self._is_overload_recent():
                    self._tick()
            except OSError:  # a process or cgroup vanished unexpectedly; the next tick will sample again
                log.exception("balancer.tick_failed")
            await next_beat(TICK_S / LOOKS_PER_TICK)

    def _is_overload_recent(self) -> bool:
        """Whether a recent overload warrants an extra tick. Not while no more moves can start: it would slow them."""
        core = self.core
        is_crowded = core.load() - core.departures.load() >= core.settings.cpus + 1 and not core.departures.is_full
        return is_crowded and core.steadiness.lasted_s(time.monotonic()) < NEW_CROWD_S

    async def _init_speed(self, tasks: asyncio.TaskGroup) -> None:
        """Measure the CPU speed before gossiping it: by BogoMIPS a node may look twice as fast as it is and attract
        jobs.
        """
        state_dir = self._node.paths.state_dir

        async def measured() -> None:
            self._admin.speed_is(await asyncio.to_thread(measure, state_dir))

        if (speed := kept_speed(state_dir)) is None:
            speed = await asyncio.to_thread(estimate)
            tasks.create_task(measured(), name="speed")
        self._admin.speed_is(speed)

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """Pass the live members and their incompatibilities to the core."""
        alive = tuple(view.node for view in self._node.members() if view.is_up and view.state != "joining")
        self._obstacles[member.node] = self._migration.obstacle_to(member.node)
        self._feed(MembersChanged(alive, {node: why for node in alive if (why := self._obstacles.get(node))}))

    def count_moves_by(self, count: Callable[[], int]) -> None:
        """Set the function whose migration count is gossiped with the load."""
        self._count_moves = count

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
        total, used = self._capacity.memory()
        processes: Sequence[ProcessSample] = self._facts.sample(now, self._node.number, self.core.members)
        self._delivery.observe(processes, settings.cpus, now)
        away = self._away.samples()
        used += self._facts.held_bytes
        is_short = self._delivery.is_short
        self._feed(Tick(processes=tuple(processes), mem_total=total, mem_used=used, away=away, is_short=is_short))
        self._lending.observe(self.core.processes, now)

    def _report_arrivals(self) -> None:
        """Report new guests to the core, so that their leases are released and do not block the next request."""
        for guest in self._facts.new_guests():
            self._feed(guest_arrived(guest))

    def _report_exits(self) -> None:
        """Report processes that have exited since the last tick, so that they no longer count as load."""
        counted = (*self.core.processes.tracked, *self.core.placing.known())
        gone = tuple(pid for pid in counted if not Path(f"/proc/{pid}").exists())
        if gone:
            self._feed(ProcessesEnded(gone))

    def _vector(self, event: VectorReceived, now: float) -> None:
        self._orders.carry_out(self.core.handle(event, now))

    def _feed(self, event: Event) -> None:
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

    async def _decisions(self, _caller: Caller, _args: dict[str, Any]) -> dict[str, Any]:
        return {"now": time.monotonic(), "decisions": self.core.ring.plain()}

    async def _lending_state(self, _caller: Caller, _args: dict[str, Any]) -> dict[str, Any]:
        return {"lent": self._lending.is_on, "owner_active": self._lending.is_owner_active}

    def _why_off(self) -> str:
        if self._admin.settings.stopped:
            return "openMosix is stopped on this node (mosctl start)"
        return "" if self._form.automatic else "automatic migration is off ([balancing] automatic in openmosix.toml)"

    def _settings(self) -> Settings:
        settings: AdminSettings = self._admin.settings
        form = self._form
        return Settings(
            policy=form.policy,
            speed=self._admin.speed,
            cpus=self._capacity.processors,
            stay=settings.stay or not form.automatic,
            lstay=settings.lstay,
            block=settings.block or self._lending.is_owner_active,
            quiet=settings.quiet,
            draining=settings.drain,
            decay=DecayRates(settings.decayinterval, settings.slowdecay, settings.fastdecay),
            ask_timeout_s=ASK_S,
            place_lease_s=PLACE_LEASE_S,
        )
