"""Batches as `make -j` and `xargs -P` run them: on one node, a few jobs at a time, each exit starting the next.

Short jobs are decided by what the other scenarios leave out, so this model adds it: a move takes CPU time on both
nodes, exits are reported as they happen, the balancer gets the extra ticks that it asks for, and its vetoes apply.
"""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

import msgspec

from balancer.draw import Draw
from balancer.events import (
    BalancerEvent,
    Circumstances,
    Command,
    GuestArrived,
    MoveEnded,
    ProcessesEnded,
    StartMove,
    Tick,
    TickSoon,
)
from balancer.gain import io_loss_s
from balancer.simulate.cluster import Simulation
from balancer.simulate.machine import Job
from balancer.simulate.streams import MB, StreamJob, lognormal
from balancer.simulate.trees import SINGLE, TreeShape, in_subtrees, with_vetoes
from balancer.simulate.world import StartCost, World
from balancer.vetoes import PLACING_S, NodeMoment

START_S = 3.0  # by then the nodes know each other
LOOK_S = 0.25  # as in the daemon
SUCCESSOR_S = 0.02
_NOT_YET_S = 1e299


class Batch(NamedTuple):
    """Jobs of one program, `slots` at a time. Each moves `io_bytes_per_s` per second of CPU time through a pipe."""

    sizes_s: tuple[float, ...]
    rss_bytes: float = 2 * MB
    slots: int = 4
    io_bytes_per_s: float = 0.0
    is_placeable: bool = True  # not if its jobs are forked without an exec, or are known to be slow away
    shape: TreeShape = SINGLE  # `sizes_s` and `slots` count its stages
    start: Circumstances = Circumstances()  # those of each job at home


def _jittered(size_s: float, count: int, seed: int, sigma: float = 0.05) -> tuple[float, ...]:
    draw = Draw(seed)
    return tuple(lognormal(draw, size_s, sigma) for _ in range(count))


BATCHES: dict[str, Callable[[int], Batch]] = {
    "xargs-10s": lambda seed: Batch(_jittered(10.0, 4, seed, 0.01)),
    "xargs-0.5s": lambda seed: Batch(_jittered(0.5, 64, seed)),
    "xargs-0.15s": lambda seed: Batch(_jittered(0.15, 128, seed)),
    "xargs-0.05s": lambda seed: Batch(_jittered(0.05, 256, seed)),
    "make": lambda seed: Batch(_jittered(0.4, 64, seed, 1.0), 40 * MB),
    "pool": lambda seed: Batch(_jittered(4.0, 4, seed, 0.01), 12 * MB, is_placeable=False),
    "pipeline": lambda seed: Batch(_jittered(2.0, 4, seed), io_bytes_per_s=1e9, is_placeable=False),
    "idle-child": lambda seed: Batch(_jittered(8.0, 4, seed, 0.01), is_placeable=False, shape=TreeShape(1, True)),
    "two-stages": lambda seed: Batch(_jittered(4.0, 8, seed, 0.01), 12 * MB, 8, 100e6, False, TreeShape(2)),
}


class BatchSimulation(Simulation):
    """One batch, started on node 1. A move takes `world.fixed_cost_s` and more for memory in CPU time on each node."""

    def __init__(self, world: World, batch: Batch, policy: str, seed: int) -> None:
        arrivals = [StreamJob(_NOT_YET_S, size_s, batch.rss_bytes, 1) for size_s in batch.sizes_s]
        super().__init__(msgspec.structs.replace(world, places=False), arrivals, policy, seed)
        self._batch = batch
        self._away = {node: {} for node in self.machines}
        self._chores: dict[int, Callable[[], None]] = {}  # by job number: what follows this piece of a move
        self._chore_count = 0
        self._roots: dict[int, int] = {}  # see `in_subtrees`
        self._started = 0
        for job in self.jobs:
            job.sample.program = "job"
        for _ in range(batch.slots):
            self._queue_next(START_S)
        self.at(START_S, self._look)

    @property
    def makespan_s(self) -> float:
        """From the start of the first job to the end of the last."""
        return max(job.done_s for job in self.jobs) - START_S

    def _queue_next(self, at_s: float) -> None:
        if self._started < len(self.jobs):
            self.jobs[self._started].arrived_s = at_s
            self._started += 1

    def _look(self) -> None:
        for node, core in self.cores.items():
            if core.wants_tick(len(self.machines[node].jobs) - len(core.processes.tracked), self.now):
                self._tick(node)
        self.at(self.now + LOOK_S, self._look)

    def _tick(self, node: int) -> None:
        machine = self.machines[node]
        machine.advance(self.now)
        for job in machine.jobs.values():
            job.sample.io_bytes = 0.0 if job.sample.yields else self._io_bytes(machine.share_sum - job.share_0)
            job.sample.circumstances = self._circumstances(job, node)
        super()._tick(node)

    def _circumstances(self, job: Job, node: int) -> Circumstances:
        if node != job.home or job.sample.yields:
            return Circumstances(is_placed_guest=job.placed and not job.left)
        return msgspec.structs.replace(self._batch.start, is_of_placed_program=self._start_cost is not None)

    def _handle(self, node: int, event: BalancerEvent) -> list[Command]:
        if isinstance(event, Tick) and self._batch.shape != SINGLE:
            samples = in_subtrees(event.processes, self._batch.shape, self._roots, self.cores[node].largest_share())
            away = tuple(one for one in event.away if self._roots[one.pid] == one.pid)
            event = msgspec.structs.replace(event, processes=samples, away=away)
        if isinstance(event, Tick):
            are_starting = self._next > 0 and self.now - self.jobs[self._next - 1].arrived_s < PLACING_S
            moment = NodeMoment(self.now, self.cores[node].runs.is_too_short, are_starting)
            event = msgspec.structs.replace(event, processes=with_vetoes(event.processes, moment))
        return super()._handle(node, event)

    def _io_bytes(self, cpu_s: float) -> float:
        return cpu_s * self._batch.io_bytes_per_s

    def _end_job(self, job: Job) -> None:
        if job.number in self._chores:
            self.at(self.now, self._chores.pop(job.number))
            return
        super()._end_job(job)
        self._queue_next(self.now)
        for node in sorted({job.home, job.node}):
            self.at(self.now, partial(self.feed, node, ProcessesEnded((job.number,))))

    def _report_exits(self, node: int) -> None:
        """Do nothing: all exits have been reported."""

    def _carry_out(self, node: int, command: Command) -> None:
        if isinstance(command, TickSoon):
            self.at(self.now + SUCCESSOR_S, partial(self._tick, node))
        else:
            super()._carry_out(node, command)

    def _move(self, source: int, command: StartMove) -> None:
        job, machine = self.jobs[command.pid - 1], self.machines[source]
        if job.number not in machine.jobs:
            self.feed(source, MoveEnded(command.pid, command.node, False, reason="it has ended"))
            return
        machine.advance(self.now)
        members = [machine.jobs[pid] for pid in (job.number, *command.descendants) if pid in machine.jobs]
        began, target, size_bytes = self.now, command.node, sum(one.rss_bytes for one in members)
        left_s = {}
        for one in members:
            self._exec_starts.left(one, self.now)
            one.base_cpu_s += (machine.share_sum - one.share_0) * machine.speed
            left_s[one], one.node = machine.remove(one), 0
            self._roots.pop(one.number, None)
        self.moves += 1
        cost_s = self.world.move_s(size_bytes)
        outward_bytes = 0.0 if 1 < len(members) == self._batch.shape.stages else self._io_bytes(1.0)
        link = self.world.link(job.home, source if target == job.home else target)
        stretch = 1 + io_loss_s(0, outward_bytes, self.cores[source].settings.limits, link)

        def land() -> None:
            for one in members:
                one.sample = msgspec.structs.replace(one.sample, cpu_s=0.0, run_delay_s=0.0, program="")
                self._start(one, target, left_s[one] / stretch if target == job.home else left_s[one] * stretch)
                if target != job.home:
                    self._roots[one.number] = job.number
            age_s = self.now - job.arrived_s
            guest = GuestArrived(job.number, job.home, source, command.ask_id, job.base_cpu_s, age_s, command.left)
            self.feed(target, guest)
            self.feed(source, MoveEnded(job.number, target, True, size_bytes, self.now - began, cpu_s=cost_s))

        # The dump and the restore overlap, and the process runs again when both are done.
        unfinished = {source, target}

        def done(node: int) -> None:
            unfinished.remove(node)
            if not unfinished and (waiting_s := self.world.waiting_s(source, target, size_bytes)):
                self.at(self.now + waiting_s, land)
            elif not unfinished:
                land()

        for node in (source, target):
            self._chore(node, cost_s, partial(done, node))

    def _chore(self, node: int, cpu_s: float, then: Callable[[], None]) -> None:
        self._chore_count += 1
        chore = Job(-self._chore_count, self.now, cpu_s, 0.0, node)
        chore.sample.yields, chore.sample.exempt = True, "it is part of a move"
        self._chores[chore.number] = then
        self._start(chore, node, cpu_s)


class Speedup(NamedTuple):
    """The speed of a batch relative to one node with one CPU: with the balancer, and on one node with all the CPUs."""

    balanced: float
    limit: float
    moves: int


def speedup(
    batch: Batch, seed: int, move_cost_s: float, nodes: int = 2, start_cost: StartCost | None = None
) -> Speedup:
    """Run a batch on `nodes` nodes of one CPU each. `move_cost_s`: the CPU time of a move on either node.

    With a `start_cost`, the jobs are placed at exec if they are programs of their own.
    """

    def run(world: World, policy: str) -> BatchSimulation:
        simulation = BatchSimulation(world, batch, policy, seed)
        simulation.run()
        return simulation

    start_cost = start_cost if batch.is_placeable else None
    balanced = run(World((1.0,) * nodes, fixed_cost_s=move_cost_s, bytes_per_s=750e6, start_cost=start_cost), "ours")
    limit = run(World((1.0,), cpus=(float(nodes),)), "none")
    alone_s = sum(batch.sizes_s)
    return Speedup(alone_s / balanced.makespan_s, alone_s / limit.makespan_s, balanced.moves)
