"""Simulation scenarios: machines, jobs and outages. Each is a function of its options and a seed."""

from collections.abc import Callable

import msgspec

from balancer.draw import Draw
from balancer.facts import DEFAULT_LIMITS, Limits
from balancer.gossip import GossipPlan
from balancer.memory import USABLE
from balancer.policies import policy_named
from balancer.settings import Settings
from balancer.simulate.cluster import Simulation
from balancer.simulate.streams import (
    AMIR_MACHINES,
    MB,
    StreamJob,
    amir_stream,
    burst_stream,
    memory_stream,
    pareto_stream,
)
from balancer.simulate.world import Outage, StartCost, World

# In the model of Amir et al., machines page when memory is short; there is no OOM killer.
PAGING = Limits(overcommit=True)


class ScenarioOptions(msgspec.Struct, frozen=True):
    """What can be varied in a scenario."""

    nodes: int = 16
    rho: float = 0.7
    seconds: float = 300.0
    window: int = 0  # entries in a message, 0 = the policy's own
    loss: float = 0.0
    fixed_cost_s: float = 0.1
    bytes_per_s: float = 100e6
    place_cost_s: float = 0.0
    places: bool = True  # programs are started with mosrun
    start_cost: StartCost | None = StartCost()  # see `World`; ignored unless `places`


class Scenario(msgspec.Struct, frozen=True):
    """A prepared scenario, good for a run of any policy."""

    world: World
    stream: tuple[StreamJob, ...]
    outages: tuple[Outage, ...] = ()
    limits: Limits = DEFAULT_LIMITS


def _world(options: ScenarioOptions, speeds: tuple[float, ...], **more: object) -> World:
    base = World(
        speeds,
        fixed_cost_s=options.fixed_cost_s,
        bytes_per_s=options.bytes_per_s,
        place_cost_s=options.place_cost_s,
        places=options.places,
        start_cost=options.start_cost if options.places else None,
        loss=options.loss,
    )
    return msgspec.structs.replace(base, **more)


def _equal(options: ScenarioOptions, seed: int) -> Scenario:
    speeds = (1.0,) * options.nodes
    return Scenario(_world(options, speeds), tuple(pareto_stream(seed, speeds, options.rho, options.seconds)))


def _speeds(options: ScenarioOptions, seed: int) -> Scenario:
    speeds = tuple((1.0, 2.0, 4.0)[i % 3] for i in range(options.nodes))
    return Scenario(_world(options, speeds), tuple(pareto_stream(seed, speeds, options.rho, options.seconds)))


def _skewed(options: ScenarioOptions, seed: int) -> Scenario:
    speeds = (1.0,) * options.nodes
    stream = pareto_stream(seed, speeds, options.rho, options.seconds, skew=0.5)
    return Scenario(_world(options, speeds), tuple(stream))


def _amir(options: ScenarioOptions, seed: int) -> Scenario:
    world = World(
        tuple(speed for speed, _ in AMIR_MACHINES),
        memory=tuple(megabytes * MB / USABLE for _, megabytes in AMIR_MACHINES),
        free_moves=True,
        loss=options.loss,
    )
    return Scenario(world, tuple(amir_stream(seed)), limits=PAGING)


def _burst(options: ScenarioOptions, seed: int) -> Scenario:
    return Scenario(_world(options, (1.0,) * options.nodes), tuple(burst_stream(3 * options.nodes, 10.0)))


def _memory(options: ScenarioOptions, seed: int) -> Scenario:
    size = 1000 * MB
    world = _world(options, (1.0,) * options.nodes, memory=(size,) * options.nodes)
    return Scenario(world, tuple(memory_stream(seed, options.nodes, size, 8, 20.0)))


def _churn(options: ScenarioOptions, seed: int) -> Scenario:
    base = _equal(options, seed)
    step = options.seconds / 8
    outages = tuple(
        Outage(step * (i + 1), step * (i + 1) + step / 2, (1 + (3 * i + seed) % options.nodes,)) for i in range(6)
    )
    return msgspec.structs.replace(base, outages=outages)


def _partition(options: ScenarioOptions, seed: int) -> Scenario:
    base = _equal(options, seed)
    half = tuple(range(1, options.nodes // 2 + 1))
    third = options.seconds / 3
    return msgspec.structs.replace(base, outages=(Outage(third, 2 * third, half, "cut"),))


def _liar(options: ScenarioOptions, seed: int) -> Scenario:
    base = _equal(options, seed)
    return msgspec.structs.replace(base, world=msgspec.structs.replace(base.world, liars=(options.nodes,)))


def _nonsense(options: ScenarioOptions, seed: int) -> Scenario:
    base = _equal(options, seed)
    world = msgspec.structs.replace(base.world, babblers=(options.nodes,), jumpers=(options.nodes - 1,))
    return msgspec.structs.replace(base, world=world)


def _stopped(options: ScenarioOptions, seed: int) -> Scenario:
    """Daemons starved of CPU: one node in eight at any time, each for 1 to 4 s."""
    base = _equal(options, seed)
    draw = Draw(seed)
    nodes = range(1, options.nodes + 1)
    outages: list[Outage] = []
    for second in range(1, int(options.seconds), 3):
        chosen = draw.sample(nodes, max(1, options.nodes // 8))
        outages += [Outage(float(second), second + 1 + 3 * draw.random(), (node,), "stopped") for node in chosen]
    return msgspec.structs.replace(base, outages=tuple(outages))


def _flapping(options: ScenarioOptions, seed: int) -> Scenario:
    base = _equal(options, seed)
    outages = tuple(Outage(5.0 + i, 5.5 + i, (options.nodes,)) for i in range(int(options.seconds) - 10))
    world = msgspec.structs.replace(base.world, detect_s=0.2)
    return msgspec.structs.replace(base, world=world, outages=outages)


SCENARIOS: dict[str, tuple[Callable[[ScenarioOptions, int], Scenario], str]] = {
    "amir": (_amir, "six unequal machines, the job stream of Amir et al. 2000; moves are free"),
    "equal": (_equal, "equal nodes, Poisson arrivals of bounded Pareto jobs"),
    "speeds": (_speeds, "the same with speeds 1:2:4"),
    "skewed": (_skewed, "equal nodes, homes skewed as i^-0.5"),
    "burst": (_burst, "three 10 s loops per node, all started on one node at once"),
    "memory": (_memory, "eight jobs that need 130 % of one node's memory, started there"),
    "churn": (_churn, "equal nodes, six of which die and come back one after the other"),
    "partition": (_partition, "equal nodes, cut in halves for the middle third"),
    "liar": (_liar, "equal nodes, one of which always says it is idle"),
    "nonsense": (_nonsense, "equal nodes; one says loads that cannot be, the clock of another jumps"),
    "stopped": (_stopped, "equal nodes; the daemons of one in eight stand still for 1 to 4 s, in turn"),
    "flapping": (_flapping, "equal nodes, one of which dies and returns every second"),
}


def prepare(name: str, options: ScenarioOptions, seed: int) -> Scenario:
    """Build the named scenario, or raise ValueError listing the valid names."""
    if name not in SCENARIOS:
        raise ValueError(f"no scenario {name!r}; there are {', '.join(SCENARIOS)}")
    return SCENARIOS[name][0](options, seed)


def simulate(scenario: Scenario, policy: str, seed: int, window: int = 0) -> Simulation:
    """Run a policy on a prepared scenario to its end. `window` limits the entries in a message."""
    plan: GossipPlan | None = None
    if window:
        own = policy_named(policy).plan
        oldest = min(own.oldest, window // 4)
        plan = msgspec.structs.replace(own, window=window - oldest, oldest=oldest)
    simulation = Simulation(
        scenario.world,
        scenario.stream,
        policy,
        seed,
        plan=plan,
        outages=scenario.outages,
        settings=Settings(limits=scenario.limits),
    )
    simulation.run()
    return simulation
