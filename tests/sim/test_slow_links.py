"""A node behind a slow link slows nothing down, and long jobs still use it."""

import pytest

from balancer.links import LAN, LinkSpeed
from balancer.simulate.batches import BATCHES, START_S, Batch, BatchSimulation
from balancer.simulate.world import World
from tests.sim.build_model import Build

WIFI = LinkSpeed(0.01, 2e6)
"""What TCP gets from 30 Mbit/s with 10 ms and 1 % loss."""
SLOW_NODE = 3


def pool(job_s: float, workers: int = 6, rss_bytes: float = 12e6) -> Batch:
    return Batch((job_s,) * workers, rss_bytes, workers, is_placeable=False)


def run(batch: Batch, *, has_slow_node: bool = True, is_measured: bool = True) -> BatchSimulation:
    world = World((1.0,) * (2 + has_slow_node), slow_links={SLOW_NODE: WIFI})
    simulation = BatchSimulation(world, batch, "ours", 1)
    if not is_measured:
        for core in simulation.cores.values():
            core.peers.links.of = lambda _node: LAN
    simulation.run()
    return simulation


@pytest.mark.parametrize(
    "batch",
    [
        *(pytest.param(BATCHES[name](1), id=name) for name in BATCHES),
        *(pytest.param(pool(job_s), id=f"pool-{job_s}s") for job_s in (2, 5, 10, 20, 40)),
        pytest.param(pool(10, rss_bytes=100e6), id="large-pool"),
    ],
)
def test_a_batch_keeps_its_speed(batch: Batch) -> None:
    assert run(batch, has_slow_node=False).makespan_s / run(batch).makespan_s >= 0.95


def test_the_model_shows_the_loss_without_measurements() -> None:
    batch = pool(10, rss_bytes=100e6)
    assert run(batch, has_slow_node=False).makespan_s / run(batch, is_measured=False).makespan_s < 0.8


def test_long_jobs_use_the_slow_node() -> None:
    with_it = run(pool(300))
    assert sum(job.node == SLOW_NODE for job in with_it.jobs) >= 1
    assert run(pool(300), has_slow_node=False).makespan_s / with_it.makespan_s > 1.35


def test_a_job_with_much_data_uses_only_the_fast_node() -> None:
    simulation = run(pool(300)._replace(io_bytes_per_s=4e6))
    assert {node for job in simulation.jobs for node in (job.node, *dict(job.left))} == {1, 2}


@pytest.mark.parametrize(("later_s", "is_spread"), [(0, False), (600, True)])
def test_the_costs_of_a_busy_minute_are_forgotten(later_s: float, is_spread: bool) -> None:
    simulation = BatchSimulation(World((1.0, 1.0)), pool(4, 4), "ours", 1)
    for job in simulation.jobs:
        job.arrived_s = START_S + later_s
    for _ in range(10):
        simulation.cores[1].peers.costs.learn(2, 12e6, 5.0, 0.0, 1.0)
    simulation.run()
    assert (simulation.moves > 0) == is_spread


@pytest.mark.parametrize(("files", "job_s", "width"), [(34, 0.4, 3), (34, 0.4, 36), (272, 0.4, 6), (40, 3.0, 6)])
def test_a_build_keeps_its_speed(files: int, job_s: float, width: int) -> None:
    assert Build(2, width, files, job_s).seconds / Build(3, width, files, job_s, slow_link=WIFI).seconds >= 0.95


def test_the_model_shows_the_loss_of_a_build_without_measurements() -> None:
    assert Build(2, 6, 34, 0.4).seconds / Build(3, 6, 34, 0.4, slow_link=WIFI, is_measured=False).seconds < 0.5


def test_a_long_build_of_long_jobs_uses_the_slow_node() -> None:
    with_it = Build(3, 6, 200, 5.0, slow_link=WIFI)
    assert with_it.ended_on[SLOW_NODE] > 20
    assert Build(2, 6, 200, 5.0).seconds / with_it.seconds > 1.1
