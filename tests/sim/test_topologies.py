"""A second hyperthread or an efficiency core is worth less than an idle core elsewhere, and more than a busy one."""

import pytest
from msgspec.structs import replace

from balancer.load_fields import UNKNOWN
from balancer.simulate.batches import Batch, BatchSimulation
from balancer.simulate.cluster import Simulation
from balancer.simulate.streams import StreamJob
from balancer.simulate.world import StartCost, World
from balancer.topology import ALL_FAST, Topology

THREADS, HYBRID = Topology(4), Topology(4, 4)
PLACED_OR_MOVED = pytest.mark.parametrize("start_cost", [StartCost(), None], ids=["placed", "moved"])


def pair(topology: Topology, start_cost: StartCost | None, host_speed: float = 1.0, cpus: float = 8.0) -> World:
    return World((1.0, host_speed), (cpus, cpus), topologies=(topology, topology), start_cost=start_cost, places=False)


def settled(world: World, at_home: int, on_host: int = 0) -> Simulation:
    stream = [StreamJob(0.0, 1e4, 1e7, 2)] * on_host + [StreamJob(5.0, 1e4, 1e7, 1)] * at_home
    simulation = Simulation(world, stream, "ours", 1)
    simulation.run(120.0)
    return simulation


def speedup(world: World, batch: Batch) -> float:
    """Over balancers that take every processor for a fast core."""
    aware, unaware = (BatchSimulation(world, batch, "ours", 1) for _ in range(2))
    for core in unaware.cores.values():
        core.settings = replace(core.settings, topology=ALL_FAST)
    aware.run()
    unaware.run()
    return unaware.makespan_s / aware.makespan_s


@PLACED_OR_MOVED
@pytest.mark.parametrize(
    ("topology", "cpus", "host_speed", "started", "expected"),
    [
        (THREADS, 8, 1.0, (8, 0), [4, 4]),
        (THREADS, 8, 0.9, (5, 0), [4, 1]),
        (HYBRID, 8, 1.0, (8, 0), [4, 4]),
        (Topology(16), 32, 0.9, (18, 0), [16, 2]),
        (THREADS, 8, 1.0, (16, 0), [8, 8]),
        (THREADS, 8, 1.0, (4, 0), [4, 0]),
        (THREADS, 8, 1.05, (6, 4), [6, 4]),
        (THREADS, 8, 0.5, (8, 0), [8, 0]),
        (Topology(8), 8, 1.0, (8, 0), [8, 0]),
    ],
)
def test_where_long_jobs_end_up(start_cost, topology, cpus, host_speed, started, expected) -> None:
    simulation = settled(pair(topology, start_cost, host_speed, cpus), *started)
    assert [len(machine.jobs) for machine in simulation.machines.values()] == expected
    assert simulation.moves <= started[0] - expected[0], "no job moves back and forth"


@PLACED_OR_MOVED
@pytest.mark.parametrize(("topology", "least"), [(THREADS, 1.5), (HYBRID, 1.18)])
def test_eight_jobs_on_eight_processors_get_faster(start_cost, topology, least) -> None:
    assert speedup(pair(topology, start_cost), Batch((120.0,) * 8, slots=8)) > least


@pytest.mark.parametrize("slots", [5, 8, 16])
def test_a_build_gets_no_slower(slots: int) -> None:
    assert speedup(pair(THREADS, StartCost()), Batch((0.5,) * 240, slots=slots)) > 0.99


def test_short_jobs_do_not_leave_an_efficiency_core_for_a_small_gain() -> None:
    assert speedup(pair(HYBRID, StartCost()), Batch((0.15,) * 240, slots=8)) > 0.99


def test_a_node_of_an_earlier_release_is_taken_for_the_same_kind_of_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    simulation = settled(replace(pair(THREADS, None), cpus=(8.0, 16.0)), 8)
    home = simulation.cores[1]
    monkeypatch.setattr(home.gossip, "fields_of", lambda _node, _now: UNKNOWN)
    assert [peer.topology for peer in home.view(simulation.now).peers] == [Topology(8)]
