"""Simulates the start of a pool that has one worker for each processor of a cluster.

The real balancer of each node decides on the moves.  What a move costs is given.  The moves share home's link equally,
and share each node's processors with the workers by their priorities.  The daemons' own CPU time is left out.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

import msgspec

from balancer.events import MoveEnded, StartMove
from balancer.links import LinkSpeed
from balancer.simulate.cluster import Simulation
from balancer.simulate.streams import StreamJob
from balancer.simulate.world import World

HOME = 1
PAYLOAD_SHARE = 0.94
"""Of Ethernet's rate, without the headers."""
GIVEN_UP_S = 600.0
_START_S = 20.0
"""By then the nodes know each other and their links."""
_STEP_S, _STEPS_PER_LOOK = 0.025, 10
_LEAST_CORES = 1e-3
_IMPORTING_S = 2.0
"""The daemon takes a Python process to import for at most so much CPU time."""
_STREAM_WEIGHT, _SHIM_WEIGHT = 6.0, 70.0
"""In workers, by the scheduler's weights: two threads at nice -5, and one at nice -19."""


class Cost(msgspec.Struct, frozen=True):
    """Of bringing one worker to a host while nothing else runs.  `home_s` and `host_s` are CPU times.

    `memory_bytes`: the part of `sent_bytes` that the move reports to the balancer.  The rest are files.
    """

    seconds: float
    home_s: float
    host_s: float
    sent_bytes: float
    memory_bytes: float = 0.0


class PoolCosts(msgspec.Struct, frozen=True):
    """`ready_s`: the CPU time of a worker's imports.  `first` and `further`: of the workers that go to one host.

    `shares_data`: further workers wait for the first, to take their parent's data from it.  `is_placed`: the workers
    start on their hosts, and their imports are part of the costs.  `serial_s`: the part of a further one's CPU time
    that is spent in a single thread for each host.
    """

    rss_bytes: float
    ready_s: float
    first: Cost
    further: Cost
    shares_data: bool = False
    is_placed: bool = False
    serial_s: float = 0.0


class Shape(NamedTuple):
    """`cores`: if the nodes only claim their processors, the real ones of home and of each host."""

    nodes: int
    cpus: int
    mbit: float
    cores: tuple[float, float] | None = None

    @property
    def bytes_per_s(self) -> float:
        """What a link carries."""
        return self.mbit * 1e6 / 8 * PAYLOAD_SHARE


class Filled(NamedTuple):
    """`seconds`: until every processor has a worker that is ready; infinite if that has not happened."""

    seconds: float
    most_at_once: int


@dataclass
class _Stage:
    cost: Cost
    weight: float
    serial_s: float = 0.0
    left: float = 1.0


@dataclass
class _Transfer:
    """`after`: it does not advance until that one is over."""

    node: int
    stages: list[_Stage]
    done: Callable[[], None]
    after: _Transfer | None = field(default=None, repr=False)


def _part(cost: Cost, share: float, sent_bytes: float) -> Cost:
    return Cost(cost.seconds * share, cost.home_s * share, cost.host_s * share, sent_bytes)


class PoolStart(Simulation):
    """One start of a pool."""

    def __init__(self, shape: Shape, costs: PoolCosts, seed: int = 1) -> None:
        count = shape.nodes
        machines = (1.0,) * count, (float(shape.cpus),) * count, (shape.cpus * 16e9,) * count
        world = World(*machines, places=False, slow_links={HOME: LinkSpeed(0.0, shape.bytes_per_s)})
        at_home = shape.cpus if costs.is_placed else count * shape.cpus
        super().__init__(world, [StreamJob(_START_S, 1e6, costs.rss_bytes, HOME)] * at_home, "ours", seed)
        self._shape, self._costs = shape, costs
        home_cores, host_cores = shape.cores or (shape.cpus, shape.cpus)
        self._real_cores = {node: home_cores if node == HOME else host_cores for node in self.machines}
        self._transfers: list[_Transfer] = []
        self._firsts: dict[int, _Transfer] = {}
        self._placed: Counter[int] = Counter()
        for job in self.jobs:
            job.sample.program, job.sample.is_wide = "worker", True

    def until_full(self) -> Filled:
        """Run the simulation."""
        hosts, most = [node for node in self.machines if node != HOME], 0
        self.run(_START_S)
        for node in hosts * self._shape.cpus * self._costs.is_placed:
            self._bring(node, partial(self._count_placed, node))
        for step in range(1, round(GIVEN_UP_S / _STEP_S)):
            most = max(most, len(self._transfers))
            self._advance()
            self.run(_START_S + step * _STEP_S)
            if step % _STEPS_PER_LOOK == 0 and self.cores[HOME].wants_tick(0, self.now):
                self._tick(HOME)
            fewest = min(len(machine.jobs) + self._placed[node] for node, machine in self.machines.items())
            if fewest >= self._shape.cpus and not self._are_importing():
                return Filled(step * _STEP_S, most)
        return Filled(float("inf"), most)

    def _count_placed(self, node: int, _cost: Cost) -> None:
        self._placed[node] += 1

    def _are_importing(self) -> bool:
        return self.machines[HOME].share_sum < min(self._costs.ready_s, _IMPORTING_S)

    def _tick(self, node: int) -> None:
        for job in self.machines[node].jobs.values():
            job.sample.vetoes = ("it imports",) * (node == HOME and self._are_importing())
        super()._tick(node)

    def _move(self, source: int, command: StartMove) -> None:
        if source == HOME:
            self._bring(command.node, partial(self._land, command, self.now))
        else:
            super()._move(source, command)

    def _bring(self, node: int, landed: Callable[[Cost], None]) -> None:
        """A move sends first, as fast as the link allows, and then leaves the link idle.  A placed worker reads."""
        costs, first = self._costs, self._firsts.get(node)
        cost = costs.further if first else costs.first
        if costs.is_placed:
            stages = [_Stage(cost, 1.0, costs.serial_s)]
        else:
            sending = min(0.99, cost.sent_bytes / self._shape.bytes_per_s / cost.seconds)
            stages = [
                _Stage(_part(cost, sending, cost.sent_bytes), _STREAM_WEIGHT),
                _Stage(_part(cost, 1 - sending, 0.0), _SHIM_WEIGHT),
            ]
        waits = costs.shares_data or costs.is_placed
        self._transfers.append(transfer := _Transfer(node, stages, partial(landed, cost), first if waits else None))
        self._firsts.setdefault(node, transfer)

    def _advance(self) -> None:
        active = [(one.node, one.stages[0]) for one in self._transfers if not (one.after and one.after.stages)]
        weights = {node: float(len(machine.jobs)) for node, machine in self.machines.items()}
        for node, stage in active:
            weights[HOME] += stage.weight
            weights[node] += stage.weight
        senders, on_host = sum(stage.cost.sent_bytes > 0 for _, stage in active), Counter(node for node, _ in active)
        used = dict.fromkeys(self.machines, 0.0)
        for node, stage in active:
            cost = stage.cost
            cpu_times = (HOME, cost.home_s), (node, cost.host_s)
            lasts_s = max(
                cost.seconds,
                cost.sent_bytes * senders / self._shape.bytes_per_s,
                stage.serial_s * on_host[node],
                *(cpu_s * weights[where] / stage.weight / self._real_cores[where] for where, cpu_s in cpu_times),
            )
            stage.left -= _STEP_S / lasts_s
            for where, cpu_s in cpu_times:
                used[where] += cpu_s / lasts_s
        for node, machine in self.machines.items():
            machine.advance(self.now)
            machine.cpus = max(_LEAST_CORES, self._real_cores[node] - used[node])
            self._retime(machine)
        for transfer in [one for one in self._transfers if one.stages[0].left <= 0]:
            del transfer.stages[0]
            if not transfer.stages:
                self._transfers = [one for one in self._transfers if one is not transfer]
                transfer.done()

    def _land(self, command: StartMove, began_s: float, cost: Cost) -> None:
        job, home = self.jobs[command.pid - 1], self.machines[HOME]
        job.base_cpu_s += home.share_sum - job.share_0
        self._arrived(job, HOME, command.node, command.ask_id, home.remove(job), None, command.left)
        self._retime(home)
        frozen_s = max(0.0, cost.seconds - cost.sent_bytes / self._shape.bytes_per_s)
        transfer_s = max(0.0, self.now - began_s - frozen_s)
        self.feed(
            HOME, MoveEnded(job.number, command.node, True, cost.memory_bytes, frozen_s, "", transfer_s, cost.home_s)
        )
