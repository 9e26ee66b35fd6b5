"""A simulated cluster: machines, a network and one real `BalancerCore` per node, driven by a virtual clock.

This module decides nothing. Arrivals, ticks and messages become events for the cores, and their commands become moves
and messages. Messages take no time but may be lost; an unanswered lease request counts as a refusal.
"""

import heapq
from collections import deque
from collections.abc import Callable, Sequence
from typing import cast

import msgspec

from balancer.draw import Draw
from balancer.events import (
    AnswerLease,
    AskLease,
    AwaySample,
    BalancerEvent,
    Command,
    GuestArrived,
    HoldProcess,
    LeaseAnswered,
    LeaseAsked,
    LeaseReleased,
    LinkProbed,
    MoveEnded,
    Place,
    PlaceWanted,
    ProcessesEnded,
    ReleaseLease,
    ReleaseProcess,
    SendVector,
    StartMove,
    Tick,
    VectorReceived,
)
from balancer.gossip import GossipPlan
from balancer.links import LinkProbe
from balancer.node import BalancerCore
from balancer.settings import Settings
from balancer.simulate.exec_starts import ExecStarts
from balancer.simulate.machine import Job, Machine
from balancer.simulate.network import Network
from balancer.simulate.outages import Outages
from balancer.simulate.streams import StreamJob
from balancer.simulate.world import Outage, StartCost, World, clock_error_s, spoken
from balancer.speed import STANDARD_SPEED
from balancer.topology import ALL_FAST

QUIET_S = 40.0  # after this long without a change, skip ahead to the next event
PING_PONG_S = 30.0
_DONE, _ARRIVED, _OUTSIDE = 0, 1, 2


class Simulation:
    """One run of one policy on one stream."""

    def __init__(
        self,
        world: World,
        stream: Sequence[StreamJob],
        policy: str,
        seed: int,
        *,
        plan: GossipPlan | None = None,
        outages: Sequence[Outage] = (),
        settings: Settings | None = None,
    ) -> None:
        self.world = world
        self.now = 0.0
        count = len(world.speeds)
        cpus = world.cpus or (1.0,) * count
        memory = world.memory or (8e9,) * count
        topologies = world.topologies or (ALL_FAST,) * count
        self.machines = {
            i + 1: Machine(i + 1, world.speeds[i], cpus[i], memory[i], topologies[i]) for i in range(count)
        }
        base = settings or Settings()
        self.cores: dict[int, BalancerCore] = {}
        draw = Draw(seed)
        self.network = Network(self.machines, world.loss, Draw(draw.getrandbits(63)))
        for node, machine in self.machines.items():
            own = msgspec.structs.replace(
                base,
                policy=policy,
                speed=round(machine.speed * STANDARD_SPEED),
                cpus=machine.cpus,
                plan=plan,
                topology=machine.topology,
            )
            self.cores[node] = BalancerCore(node, own, draw.getrandbits(63), 1)
        self.jobs = [Job(i + 1, a.at_s, a.size_s, a.rss_bytes, a.home) for i, a in enumerate(stream)]
        self.unfinished = len(self.jobs)
        self.lost = 0
        self.moves = 0
        self.messages = 0
        self.asks = 0
        self.refusals = 0
        self.holds = 0
        self._heap: list[tuple[float, int, int, object]] = []
        self._serial = 0
        self._queue: deque[tuple[int, Command]] = deque()
        self._ticks = sorted((draw.random(), node) for node in self.machines)
        self._idle = policy == "none"  # no decisions, so no ticks
        self._equal = len({(machine.speed, machine.cpus) for machine in self.machines.values()}) == 1
        self._crowded: set[int] = set()  # with fewer CPUs than jobs, or short of memory
        self._turn = 0
        self._base = 0.0
        self._next = 0
        self._changed = 0.0
        self._away: dict[int, dict[int, Job]] | None = {node: {} for node in self.machines} if world.liars else None
        self._start_cost = world.start_cost if policy == "ours" else None
        self._exec_starts = ExecStarts(self.machines, draw)
        Outages(self, outages).tell()

    # The clock ---------------------------------------------------------------------------------------------------

    def at(self, when: float, action: Callable[[], None]) -> None:
        """Schedule `action` at a virtual time."""
        self._push(when, _OUTSIDE, action)

    def _push(self, when: float, kind: int, what: object) -> None:
        self._serial += 1
        heapq.heappush(self._heap, (when, self._serial, kind, what))

    def run(self, until_s: float = 1e12) -> None:
        """Run until every job is done, or until `until_s`.

        Ticks stop when no move can help any more: no arrivals are left, the nodes are equal and every job has a CPU.
        """
        jobs, heap, ticks = self.jobs, self._heap, self._ticks
        while self.unfinished:
            arrival_s = jobs[self._next].arrived_s if self._next < len(jobs) else 1e300
            event_s = heap[0][0] if heap else 1e300
            asleep = self._idle or (self._equal and not self._crowded and self._next == len(jobs))
            if not asleep and self._base + 1.0 < self.now:  # awake again
                self._base, self._turn = float(int(self.now)) + 1.0, 0
            tick_s = 1e301 if asleep else self._base + ticks[self._turn][0]
            if not asleep and tick_s - self._changed > QUIET_S and min(arrival_s, event_s) > tick_s:
                self._base += float(int(min(arrival_s, event_s, until_s) - tick_s))
                tick_s = self._base + ticks[self._turn][0]
                self._changed = tick_s
            now = min(arrival_s, event_s, tick_s)
            if now > until_s:
                self.now = until_s
                return
            self.now = now
            if now == arrival_s:
                self._next += 1
                self._arrive(jobs[self._next - 1])
            elif now == event_s:
                self._event(*heapq.heappop(heap)[2:])
            else:
                self._tick(ticks[self._turn][1])
                self._turn += 1
                if self._turn == len(ticks):
                    self._turn = 0
                    self._base += 1.0

    def _event(self, kind: int, what: object) -> None:
        if kind == _DONE:
            machine, version = cast(tuple[Machine, int], what)
            if machine.version == version:
                self._finish(machine)
        elif kind == _ARRIVED:
            self._arrived(*what)  # type: ignore[misc]
        else:
            what()  # type: ignore[operator]

    # Machines ----------------------------------------------------------------------------------------------------

    def _retime(self, machine: Machine) -> None:
        self._changed = self.now
        left_s = machine.retime()
        (self._crowded.add if machine.is_crowded else self._crowded.discard)(machine.node)
        if left_s < 1e300:
            self._push(self.now + left_s, _DONE, (machine, machine.version))

    def _finish(self, machine: Machine) -> None:
        machine.advance(self.now)
        limit = machine.progress + 1e-9 * max(1.0, machine.progress)
        for job in [job for job in machine.jobs.values() if job.target <= limit]:
            machine.remove(job)
            self._end_job(job)
        self._retime(machine)

    def _end_job(self, job: Job) -> None:
        self._exec_starts.left(job, self.now)
        job.done_s = self.now
        self.unfinished -= 1
        if self._away is not None:
            self._away[job.home].pop(job.number, None)

    def _start(self, job: Job, node: int, left_s: float) -> None:
        machine = self.machines[node]
        machine.advance(self.now)
        machine.add(job, left_s, self.now)
        self._retime(machine)
        if self._away is not None:
            if node != job.home:
                self._away[job.home][job.number] = job
            else:
                self._away[job.home].pop(job.number, None)

    def _tick(self, node: int) -> None:
        machine = self.machines[node]
        if not machine.alive or self.network.is_silent(node):
            return
        machine.advance(self.now)
        away: tuple[AwaySample, ...] = ()
        if self._away is not None and self._away[node]:
            away = tuple(self._away_sample(j) for j in self._away[node].values() if j.node)
        held_bytes = sum(job.rss_bytes for job, _ in machine.held.values()) if machine.held else 0.0
        samples = machine.samples(self.now) if machine.jobs or machine.held else ()
        self.feed(node, Tick(samples, machine.mem_total, machine.mem_used + held_bytes, away))
        if self.world.slow_links and (peer := self.cores[node].link_to_probe(self.now)):
            self.feed(node, LinkProbed(peer, LinkProbe(self.world.link(node, peer))))
        if self._start_cost is not None:
            self._exec_starts.hear(self.cores[node], machine, self.now)

    def _away_sample(self, job: Job) -> AwaySample:
        machine = self.machines[job.node]
        machine.advance(self.now)
        cpu_s = machine.share_sum - job.share_0 if job.number in machine.jobs else job.sample.cpu_s
        return AwaySample(job.number, job.node, cpu_s, self.now - job.since_s - cpu_s)

    def _arrive(self, job: Job) -> None:
        if not self.machines[job.home].alive:
            job.done_s = self.now
            self.unfinished -= 1
            self.lost += 1
            return
        if self._start_cost is not None:
            self._place_at_exec(job, self._start_cost)
            return
        if not self.world.places:
            self._start(job, job.home, job.size_s)
            return
        self._report_exits(job.home)
        self.feed(job.home, PlaceWanted(job.number, job.rss_bytes))

    # Moves -------------------------------------------------------------------------------------------------------

    def _place_at_exec(self, job: Job, cost: StartCost) -> None:
        home = self.machines[job.home]
        host = self.machines[self._exec_starts.choose(job, home, self.now)]
        if host is not home and not (host.alive and self.network.carries(home.node, host.node)):
            self._exec_starts.failed(job, host.node, self.now)
            host = home
        if host is home:
            self._start(job, home.node, job.size_s)
            return
        self._exec_starts.started(job, host.node, self.now)
        home.advance(self.now)
        home.charge(cost.home_s)
        self._retime(home)
        job.placed = True
        job.frozen_s += cost.home_s
        what = (job, home.node, host.node, 0, job.size_s + cost.host_s * host.speed, None)
        self._push(self.now + cost.home_s, _ARRIVED, what)

    def _place(self, home: int, command: Place) -> None:
        job = self.jobs[command.token - 1]
        if command.node == home or not self.machines[command.node].alive:
            self._start(job, home, job.size_s)
            return
        job.placed = True
        job.frozen_s += self.world.place_cost_s
        if self.world.place_cost_s:
            what = (job, home, command.node, command.ask_id, job.size_s, None)
            self._push(self.now + self.world.place_cost_s, _ARRIVED, what)
        else:
            self._arrived(job, home, command.node, command.ask_id, job.size_s, None)

    def _move(self, source: int, command: StartMove) -> None:
        job = self.jobs[command.pid - 1]
        machine = self.machines[source]
        if job.node != source or (job.number not in machine.jobs and job.number not in machine.held):
            self.feed(source, MoveEnded(command.pid, command.node, False, reason="it has ended"))
            return
        machine.advance(self.now)
        local_s = machine.share_sum - job.share_0 if job.number in machine.jobs else job.sample.cpu_s
        self._exec_starts.left(job, self.now)
        job.base_cpu_s += local_s * machine.speed
        left_s = machine.remove(job)
        self._retime(machine)
        cost_s = 0.0 if self.world.free_moves else self.world.move_s(job.rss_bytes)
        cost_s += self.world.waiting_s(source, command.node, job.rss_bytes)
        self.moves += 1
        job.moves += 1
        if any(node == command.node and self.now - at < PING_PONG_S for node, at in job.left):
            job.returns += 1
        job.left.append((source, self.now))
        job.frozen_s += cost_s
        job.node = 0
        self._push(
            self.now + cost_s, _ARRIVED, (job, source, command.node, command.ask_id, left_s, cost_s, command.left)
        )

    def _arrived(
        self,
        job: Job,
        source: int,
        target: int,
        ask_id: int,
        left_s: float,
        cost_s: float | None,
        left: tuple[tuple[int, float], ...] = (),
    ) -> None:
        if not self.machines[target].alive:
            # The move failed before its commit: the process goes on where it was.
            if self.machines[source].alive:
                self._start(job, source, left_s)
                if cost_s is not None:
                    self.feed(source, MoveEnded(job.number, target, False, reason="the target died"))
            else:
                self._lose(job)
            return
        job.sample = msgspec.structs.replace(job.sample, cpu_s=0.0, run_delay_s=0.0)
        self._start(job, target, left_s)
        self.feed(
            target,
            GuestArrived(job.number, job.home, source, ask_id, job.base_cpu_s, self.now - job.arrived_s, left),
        )
        if cost_s is not None and self.machines[source].alive:
            self.feed(source, MoveEnded(job.number, target, True, job.rss_bytes, cost_s))

    def _lose(self, job: Job) -> None:
        self._end_job(job)
        self.lost += 1

    def kill(self, node: int) -> None:
        """Crash a node; its jobs are lost."""
        machine = self.machines[node]
        machine.advance(self.now)
        for job in [*machine.jobs.values(), *(job for job, _ in machine.held.values())]:
            machine.remove(job)
            self._lose(job)
        machine.alive = False
        self._retime(machine)

    def revive(self, node: int) -> None:
        """Restart a dead node with a fresh balancer."""
        self.machines[node].alive = True
        old = self.cores[node]
        self.cores[node] = BalancerCore(node, old.settings, old.draw.getrandbits(63), old.announcer.incarnation + 1)

    # Commands ----------------------------------------------------------------------------------------------------

    def feed(self, node: int, event: BalancerEvent) -> None:
        """Give an event to a node's core, and carry out the resulting commands and all that follow from them."""
        queue = self._queue
        busy = bool(queue)
        commands = self._handle(node, event)
        if not commands:
            return
        queue.extend([(node, command) for command in commands])
        if busy:
            return
        while queue:
            sender, command = queue[0]
            self._carry_out(sender, command)
            queue.popleft()

    def _carry_out(self, node: int, command: Command) -> None:
        if isinstance(command, SendVector):
            entries = spoken(self.world, node, command.entries, self.now)
            for target in command.targets:
                self.messages += 1
                if self.network.carries(node, target):
                    self.feed(target, VectorReceived(node, entries, command.wants_answer))
        elif isinstance(command, AskLease):
            self._ask(node, command)
        elif isinstance(command, StartMove):
            self._move(node, command)
        elif isinstance(command, Place):
            self._place(node, command)
        elif isinstance(command, ReleaseLease):
            if self.network.carries(node, command.node):
                self.feed(command.node, LeaseReleased(node, command.ask_id))
        elif isinstance(command, HoldProcess):
            machine = self.machines[node]
            if command.pid in machine.jobs:
                machine.advance(self.now)
                self.holds += 1
                machine.samples(self.now)
                machine.hold(machine.jobs[command.pid])
                self._retime(machine)
        elif isinstance(command, ReleaseProcess):
            machine = self.machines[node]
            if command.pid in machine.held:
                machine.advance(self.now)
                machine.release(command.pid)
                self._retime(machine)

    def _report_exits(self, node: int) -> None:
        """Tell a core which of the processes it counts are gone, as the daemon finds out in /proc."""
        core, machine = self.cores[node], self.machines[node]
        counted = [*core.processes.tracked, *core.placing.known()]
        gone = tuple(pid for pid in counted if pid not in machine.jobs and pid not in machine.held)
        if gone:
            self._handle(node, ProcessesEnded(gone))

    def _handle(self, node: int, event: BalancerEvent) -> list[Command]:
        return self.cores[node].handle(event, self.now + clock_error_s(self.world, node, self.now))

    def _ask(self, node: int, command: AskLease) -> None:
        self.asks += 1
        target = command.node
        ask_id = command.ask.ask_id
        if not self.network.carries(node, target):
            self.refusals += 1
            # The timeout is simulated as instantaneous: a lost request costs an attempt but no time.
            self.feed(node, LeaseAnswered(ask_id, target, False, command.ask.load_seen, "no answer"))
            return
        self._report_exits(target)
        answers = self._handle(target, LeaseAsked(command.ask))
        answer = answers[0]
        assert isinstance(answer, AnswerLease)
        granted, load = answer.granted, answer.load
        if target in self.world.liars:
            granted, load = True, 0.0
        if not self.network.carries(target, node):
            granted, load = False, command.ask.load_seen
        self.refusals += not granted
        self.feed(node, LeaseAnswered(ask_id, target, granted, load, answer.reason))
