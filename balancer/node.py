"""The balancer of one node: events in, commands out.

It owns the load filters, the process table, the gossip, the leases and the moves under way, and makes
decisions with `decide`. It must never wait, read a clock or do I/O: the daemon and the simulator both feed
it events and carry out its commands, and answers come back as events. Given the same events, times and seed
it gives the same commands.
"""

import math
from collections.abc import Callable

from balancer import load as node_load
from balancer import migration_cost, utilisability
from balancer.allowance import NO_USAGE, UNLIMITED, GuestUsage, Room
from balancer.announcer import Announcer
from balancer.decide import Decision, decide
from balancer.departures import Departures
from balancer.draw import Draw
from balancer.events import (
    AnswerLease,
    BalancerEvent,
    ClearStatistics,
    Command,
    GuestArrived,
    HoldEnded,
    HoldProcess,
    LeaseAnswered,
    LeaseAsked,
    LeaseReleased,
    LinkProbed,
    MembersChanged,
    MoveEnded,
    PlaceWanted,
    ProcessesEnded,
    ReleaseProcess,
    SendVector,
    SettingsChanged,
    Tick,
    TickSoon,
    VectorReceived,
)
from balancer.explain import Explanation, explain
from balancer.facts import Hold, OwnFacts, ProcessFacts, Stay, View
from balancer.gossip import Gossip
from balancer.history import History
from balancer.host_costs import HostCosts
from balancer.leases import LeaseBook
from balancer.memory import RESERVE, USABLE
from balancer.memory_account import MemoryAccount
from balancer.pauses import Pauses
from balancer.peers import PeerBook
from balancer.placing import PlacingDesk
from balancer.policies import policy_named
from balancer.processes import ProcessTable
from balancer.promises import PromiseWatch
from balancer.returns import Returns
from balancer.ring import DecisionRing
from balancer.runs import Runs
from balancer.settings import Settings
from balancer.speed import relative_speed
from balancer.starts.slots import slowness_of
from balancer.steadiness import Steadiness
from balancer.subtree_facts import combined
from balancer.subtrees import LARGEST_SHARE
from balancer.trust import TrustBook
from balancer.vector import URGENT

MAX_LOST = 4096
NEW_CROWD_S = 6.0
"""An overload younger than this is sampled more often, so that a lasting one is recognised and spread sooner."""
NEXT_CROWD_S = 2.0
"""For so long after an overload, the next one is looked for more often: a program may make one pool after another."""


class BalancerCore:
    """One node's balancer. Not thread-safe. `now` is always the caller's monotonic time in seconds."""

    def __init__(self, node: int, settings: Settings, seed: int, incarnation: int) -> None:
        """`seed` seeds all random choices. `incarnation` (32 bits) must grow with each start of the node's daemon."""
        self.node = node
        self.settings = settings
        self.policy = policy_named(settings.policy)
        self.draw = Draw(seed)
        self.announcer = Announcer(self, incarnation)
        self.gossip = Gossip(node, settings.plan or self.policy.plan, self.draw.random())
        self.members: tuple[int, ...] = ()
        self._lost: set[int] = set()  # former members
        self.processes = ProcessTable()
        self.peers = PeerBook()
        self.trust = TrustBook()
        self.promises = PromiseWatch()
        self.leases = LeaseBook()
        self.memory = MemoryAccount(self.leases)
        self.placing = PlacingDesk(self)
        self.filters = node_load.LoadFilters()
        self.steadiness = Steadiness()
        self.efficiency = 1.0
        self.ring = DecisionRing()
        self.departures = Departures(self)
        self.pauses = Pauses(self)
        self.history = History()
        self.runs = Runs(self)
        self.returns = Returns(self)
        self.share = 1.0
        self.are_all_brief = False  # at the last tick; more ticks would then only take CPU time from the jobs
        self.peak_load = 1.0
        self.fastest = 0  # speed of the fastest node heard of
        self._guests = NO_USAGE
        self._other_load = 0.0
        self._departed_load = 0.0
        self._arrivals = 0
        self._asks = 0
        self._last_tick: float | None = None
        self._crowded_at = -math.inf
        self._handlers: dict[type, Callable[..., list[Command]]] = {
            Tick: self._tick,
            VectorReceived: self._vector_received,
            MembersChanged: self._members_changed,
            LinkProbed: self._link_probed,
            ProcessesEnded: self._processes_ended,
            LeaseAsked: self._lease_asked,
            LeaseAnswered: self._lease_answered,
            LeaseReleased: self._lease_released,
            GuestArrived: self._guest_arrived,
            MoveEnded: self._move_ended,
            HoldEnded: self._hold_ended,
            PlaceWanted: self.placing.wanted,
            ClearStatistics: self._clear_statistics,
            SettingsChanged: self._settings_changed,
        }

    def handle(self, event: BalancerEvent, now: float) -> list[Command]:
        """Handle one event and return the commands to carry out."""
        return self._handlers[type(event)](event, now)

    # Queries -----------------------------------------------------------------------------------------------------

    def load(self) -> float:
        """Runnable processes on this node, including reserved and starting ones."""
        return self.processes.load() + self._other_load + self.leases.reserved_load() + self.placing.starting

    @property
    def move_cost(self) -> migration_cost.MoveCost:
        """The cost of a move over a fast link.  `peers.costs` has that for each host."""
        return self.peers.costs.common

    @move_cost.setter
    def move_cost(self, cost: migration_cost.MoveCost) -> None:
        self.peers.costs = HostCosts(self.peers.links, cost)

    @property
    def mem_total(self) -> float:
        """The node's memory in bytes."""
        return self.memory.total

    @property
    def mem_used(self) -> float:
        """The bytes in use, without reservations."""
        return self.memory.used

    def mem_free(self) -> float:
        """Free bytes, less reservations."""
        return self.memory.free()

    def offer(self) -> Room:
        """The part of this node that is for guests."""
        machine = Room(self.settings.cpus, self.load(), self.mem_total, self.memory.free_for_guests())
        allowance = self.settings.allowance
        return machine if allowance == UNLIMITED else allowance.offer(machine, self._guest_usage())

    def refusal_of_size(self, size_bytes: float) -> str:
        """Why the owner's limits admit no further guest with this much memory, or ""."""
        return self.settings.allowance.refusal(self._guest_usage(), GuestUsage(0.0, size_bytes))

    def _guest_usage(self) -> GuestUsage:
        """With reservations, and with the guests that have arrived since the last measurement."""
        known = sum(one.demand for one in self.processes.tracked.values() if one.home != self.node)
        cpus = max(known, self._guests.cpus) + self.leases.reserved_load()
        return GuestUsage(cpus, self._guests.bytes + self.leases.reserved_bytes())

    def wants_tick(self, started: int, now: float) -> bool:
        """Whether a tick between the regular ones is worth its CPU time. `started`: the processes that are new."""
        if self.are_all_brief or self.settings.stay or not self.members or self.departures.is_full:
            return False
        queued = self._queued()
        if started > 0 and queued + started > 0.5:
            return True
        crowded_s = max(self.steadiness.lasted_s(now), self.steadiness.above_s(self.settings.cpus, now))
        is_new = crowded_s < NEW_CROWD_S if queued > 0.5 else now - self._crowded_at < NEXT_CROWD_S
        return is_new and self.peers.has_idle_cpu(self.gossip)

    def _queued(self) -> float:
        """The load that stays here and has no fast core."""
        return self.load() - self.departures.load() - max(1.0, self.settings.fast_cpus)

    def link_to_probe(self, now: float) -> int:
        """The peer whose link the caller is to measure now, or 0.  The result is a `LinkProbed`."""
        has_work = self.processes.load() - self.processes.yielding_load() > 0.5
        pace = slowness_of(self.settings.cpus)
        return self.peers.links.next_to_probe(self.members, now, has_work=has_work, pace=pace)

    def largest_share(self) -> float:
        """The largest part of this node's load that is worth moving as one subtree."""
        if self.settings.draining or not self.has_memory():
            return math.inf
        strongest = max((entry.cpus * entry.speed for entry, _ in self.gossip.table.values()), default=0.0)
        return LARGEST_SHARE * max(1.0, strongest / (self.settings.cpus * self.settings.speed))

    def subtree_of(self, pid: int, now: float) -> ProcessFacts | None:
        """The subtree that a process moves with, as a decision sees it; None if it has not been sampled."""
        members = self.processes.subtree(self.processes.root_of(pid))
        facts = [self.runs.with_forecast(found, now) for one in members if (found := one.facts(now)) is not None]
        pipes = [(one.pid, reader) for one in members if one.sample is not None for reader in one.sample.readers]
        return combined(facts, pipes) if facts else None

    def next_ask_id(self) -> int:
        """Return a new id for a lease request."""
        self._asks += 1
        return self._asks

    def view(self, now: float, processes: tuple[ProcessFacts, ...] = (), also: int = 0) -> View:
        """Return a snapshot for a decision. Node `also` is included if anything is known about it."""
        settings = self.settings
        speed = relative_speed(settings.speed)
        own = OwnFacts(
            self.node,
            max(0.0, self.load() - self.departures.load()),
            node_load.local_load(self.filters, self._departed_load, settings.speed, settings.cpus, self.efficiency),
            speed,
            settings.cpus,
            self.mem_total,
            max(0.0, self.mem_total - self.mem_free() - self.departures.bytes()),
            self.efficiency,
            settings.stay,
            settings.lstay,
            settings.draining,
            self.departures.is_full,
            self.steadiness.lasted_s(now),
            topology=settings.topology,
            crowded_s=self.steadiness.above_s(settings.cpus, now),
            serving_load=self.processes.yielding_load(),
        )
        usable = {process.home for process in processes}.union(*(process.also_allowed for process in processes))
        return View(
            own,
            self.peers.facts(self.gossip, self.trust, now, also, usable),
            processes,
            self.move_cost,
            settings.policy,
            len(self.members) + 1,
            settings.limits,
            self.peak_load,
        )

    def explain(self, pid: int, node: int | None, now: float) -> Explanation:
        """Explain the decision in progress for a process or, if there is none, a dry run made now."""
        last, tracked = self.ring.last_about(self.processes.root_of(pid)), self.processes.tracked.get(pid)
        outcome = last.outcome if last is not None else None
        is_held = tracked is not None and bool(tracked.held_until) and pid not in self.pauses
        if last is not None and (is_held or (outcome is not None and outcome.state in ("asking", "moving"))):
            return explain(last.decision, pid, node, outcome)
        return explain(decide(self.view(now, self._staying(now), node or 0), now, 0), pid, node, outcome)

    # Events ------------------------------------------------------------------------------------------------------

    def _tick(self, event: Tick, now: float) -> list[Command]:
        elapsed = 1.0 if self._last_tick is None else now - self._last_tick
        if elapsed <= 0:
            elapsed = 1.0
        self._last_tick = now
        settings = self.settings
        table = self.processes
        table.update(event.processes, now, relative_speed(settings.speed), settings.decay)
        self.memory.total, self.memory.used = event.mem_total, max(0.0, event.mem_used - table.held_bytes())
        self.memory.spare_for_guests, self.memory.asked = event.mem_for_guests, table.unused_asked_bytes()
        self._other_load, self._guests = event.other_load, event.guests
        self.placing.tick(now)
        self.memory.expire(now)
        self.peers.costs.fade(elapsed)
        running = table.load() + event.other_load
        self.steadiness.observe(running - table.yielding_load(), now)  # a move must not look like a new imbalance
        self.share = min(1.0, settings.cpus / max(1.0, running))
        self.are_all_brief = self.runs.are_all_brief(now)
        if self._queued() > 0.5:
            self._crowded_at = now
        self.filters = node_load.step(self.filters, running, self._arrivals, elapsed)
        self.efficiency = utilisability.step(self.efficiency, event.memory_stall)
        self._departed_load = 0.0
        self._arrivals = 0
        self.promises.observe(event.away, self, now, is_short=event.is_short)
        commands = self._release_held(now)
        commands += self.pauses.update(event.mem_growth_per_s, self.departures, self._view_of_staying, now)
        commands += self.returns.observe(event.away, now)
        commands += self.announcer.announce(now)
        self.departures.give_up_overdue(now)
        commands += self.departures.release_landed(now)
        if table.tracked and self.departures.may_begin(now):
            commands += self._decide(now)
        return commands

    def has_room(self, more: int = 0, more_bytes: float = 0.0) -> bool:
        """True when `more` additional processes would each get a CPU of the fastest known kind, and memory."""
        settings = self.settings
        return (
            self.load() + more <= settings.fast_cpus and self.fastest <= settings.speed and self.has_memory(more_bytes)
        )

    def has_memory(self, more_bytes: float = 0.0) -> bool:
        """True when so much more would fit, even after the processes here have grown for the duration of a move."""
        return self.mem_used + self.processes.growth_bytes() + more_bytes <= USABLE * self.mem_total

    def _nothing_to_gain(self) -> bool:
        """Cheap check that the policy would move nothing, to skip building a view."""
        return (
            self.policy.asks_first
            and not self.settings.draining
            and self.has_room()
            and all(
                not t.held_until and (t.home == self.node or not t.io_calls) for t in self.processes.tracked.values()
            )
        )

    def _decide(self, now: float) -> list[Command]:
        if self._nothing_to_gain():
            return []
        decision = decide(self._view_of_staying(now), now, self.draw.getrandbits(63))
        self.ring.add(decision)
        return self._act(decision, now)

    def _act(self, decision: Decision, now: float) -> list[Command]:
        choice = decision.choice
        if isinstance(choice, Stay):
            self._note_considered(choice.considered)
            return []
        if isinstance(choice, Hold):
            busy = [one for one in self.processes.subtree(choice.pid) if one.sample and not one.sample.is_idle]
            for tracked in busy:
                tracked.held_until = now + choice.seconds
            return [HoldProcess(tracked.pid, choice.why, choice.seconds) for tracked in busy]
        process = next(p for p in decision.view.processes if p.pid == choice.pid)
        self._note_considered(choice.pid)
        return self.departures.begin(choice, process, now)

    def _note_considered(self, root: int) -> None:
        for tracked in self.processes.subtree(root):
            tracked.considered_cpu_s = tracked.cpu_s

    def _decide_more(self, now: float) -> list[Command]:
        """Decide again without waiting for the tick, if this node is draining or has more load than fast cores."""
        crowded = self.settings.draining or self.load() - self.departures.load() > self.settings.fast_cpus
        return self._decide(now) if self.policy.asks_first and crowded and self.departures.may_begin(now) else []

    def _view_of_staying(self, now: float) -> View:
        return self.view(now, self._staying(now))

    def _staying(self, now: float) -> tuple[ProcessFacts, ...]:
        """The subtrees on this node, except those with a member that is being moved away."""
        table = self.processes
        leaving = {table.root_of(pid) for pid in self.departures.members()}
        roots = [pid for pid in table.tracked if table.root_of(pid) == pid and pid not in leaving]
        return tuple([facts for pid in roots if (facts := self.subtree_of(pid, now)) is not None])

    def _release_held(self, now: float) -> list[Command]:
        commands: list[Command] = []
        for pid, tracked in self.processes.tracked.items():
            if not tracked.held_until or pid in self.pauses:
                continue
            rss = tracked.sample.rss_bytes if tracked.sample is not None else 0.0
            if now >= tracked.held_until or rss <= self.mem_free() - RESERVE * self.mem_total:
                tracked.held_until = 0.0
                tracked.may_hold_at = now + self.settings.limits.hold_s
                commands.append(ReleaseProcess(pid))
        return commands

    def _vector_received(self, event: VectorReceived, now: float) -> list[Command]:
        known = self.gossip.table.get(event.sender)
        fresh = self.gossip.merge(event.entries, now, event.transit_s)
        urgent = False
        for entry in fresh:
            if entry.load > self.peak_load:
                self.peak_load = entry.load
            if entry.speed > self.fastest:
                self.fastest = entry.speed
            if entry.flags & URGENT:
                urgent = True
            if known is not None and entry.node == event.sender and entry.stamp >> 32 != known[0].stamp >> 32:
                self.trust.came_back(event.sender, now)
        commands: list[Command] = []
        if event.wants_answer and self.gossip.entry is not None and not self.settings.quiet:
            self.announcer.publish(now)
            commands.append(SendVector((event.sender,), tuple(self.gossip.message(now))))
        if urgent:
            commands += self._decide_more(now)
        return commands

    def _members_changed(self, event: MembersChanged, now: float) -> list[Command]:
        gone = set(self.members) - set(event.members)
        for node in gone:
            self.gossip.forget(node)
            self.peers.forget(node)
            self.leases.forget_node(node)
        for node in self._lost & set(event.members):
            self.trust.came_back(node, now)
        self.members = tuple(node for node in event.members if node != self.node)
        self.peers.living = frozenset(self.members)
        self.peers.incompatible = event.incompatible
        self._lost = ((self._lost | gone) - set(self.members)) if len(self._lost) < MAX_LOST else gone
        return self.departures.lost(gone, now)

    def _link_probed(self, event: LinkProbed, now: float) -> list[Command]:
        if event.node in self.peers.living:
            self.peers.links.note(event.node, event.probe)
        return []

    def _processes_ended(self, event: ProcessesEnded, now: float) -> list[Command]:
        """Record the exits. If one frees a CPU that a move could use, ask for a tick, which sees its successor too."""
        matters = False
        for pid in event.pids:
            self.placing.ended(pid)
            matters |= self.returns.ended(pid, now)
            if (tracked := self.processes.leave(pid)) is not None:
                self.runs.record(tracked, now, has_ended=True)
                self.returns.ended_at_home(tracked, now)
                is_job = tracked.home != self.node or (tracked.sample is not None and bool(tracked.sample.program))
                matters |= is_job and not self.runs.was_brief(tracked, now)
        return [TickSoon()] if matters and self.members else []

    def _lease_asked(self, event: LeaseAsked, now: float) -> list[Command]:
        ask = event.ask
        for ask_id in ask.landed:
            self.leases.release(ask.asker, ask_id)
        offer = self.offer()  # the asker compares it with the gossip
        refuses = ""
        if self.settings.draining:
            refuses = "it is being emptied"
        elif self.settings.block and ask.home != self.node:
            refuses = "it takes no guests (block)"
        elif ask.home != self.node:
            refuses = self.settings.allowance.refusal(self._guest_usage(), GuestUsage(ask.demand, ask.rss_bytes))
            if ask.rss_bytes > self.memory.free_for_guests() and ask.step not in ("drain", "paging"):
                refuses = refuses or "its memory is short"
        elif ask.step == "load" and self.returns.are_ending(ask.asker, now):
            refuses = "it expects the process to end in a moment, as the same program has at home"
        reason = self.leases.consider(
            ask,
            now,
            load=offer.load,
            mem_free=self.mem_free(),
            mem_total=self.mem_total,
            refuses=refuses,
            cpus=offer.cpus,
        )
        return [AnswerLease(ask.asker, ask.ask_id, not reason, offer.load, reason)]

    def _lease_answered(self, event: LeaseAnswered, now: float) -> list[Command]:
        if self.placing.knows(event.ask_id):
            return self.placing.answered(event, now)
        commands = self.departures.answered(event, now)
        return commands + self._decide_more(now) if event.granted else commands

    def _lease_released(self, event: LeaseReleased, now: float) -> list[Command]:
        self.leases.release(event.asker, event.ask_id)
        return []

    def _guest_arrived(self, event: GuestArrived, now: float) -> list[Command]:
        self.leases.release(event.came_from, event.ask_id)
        self._arrivals += 1
        self.processes.arrive(event, 1.0, now)
        return []

    def _move_ended(self, event: MoveEnded, now: float) -> list[Command]:
        left, subtree = self.departures.process_of(event.pid), self.departures.facts_of(event.pid)
        # Frozen processes drop out of the samples, but would have competed with each other.
        frozen_load = max(0.0, sum(self.departures.heading_for().values()) - self.departures.load())
        share = self.settings.cpus / max(1.0, self.load() + frozen_load)
        commands = self.departures.ended(event, now)
        if not event.ok:
            return commands
        for pid in (event.pid, *(subtree.descendants if subtree is not None else ())):
            if (tracked := self.processes.leave(pid)) is not None:
                self._departed_load += tracked.demand
        if event.frozen_s >= 0:  # else it is unknown
            # Costs are predicted from the resident size, of which mapped files need not be sent.
            size = max(event.size_bytes, subtree.rss_bytes if subtree is not None else 0.0)
            cost_s = migration_cost.lost_s(event.frozen_s, share, event.cpu_s)
            self.peers.costs.learn(event.node, size, cost_s, event.transfer_s, share)
        if left is not None and subtree is not None and left.home == self.node:
            self.runs.record(left, now, has_ended=False)
            self.returns.sent(left, event.node, event.cpu_s, now, subtree)
            self.promises.sent(subtree, now)
        # The memory that the move has freed may be enough for those that are paused.
        return [TickSoon()] if self.pauses else self._decide_more(now)

    def _hold_ended(self, event: HoldEnded, now: float) -> list[Command]:
        if (tracked := self.processes.tracked.get(event.pid)) is not None:
            tracked.held_until = 0.0
        return []

    def _clear_statistics(self, event: ClearStatistics, now: float) -> list[Command]:
        tracked = self.processes.tracked.get(event.pid)
        if tracked is not None:
            tracked.statistics.clear(tracked.cpu_s)
        return []

    def _settings_changed(self, event: SettingsChanged, now: float) -> list[Command]:
        self.settings = event.settings
        self.policy = policy_named(event.settings.policy)
        plan = event.settings.plan or self.policy.plan
        self.gossip.plan = plan
        return []
