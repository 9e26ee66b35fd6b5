"""The simulator runs the vetoes: a job that is still starting stays, and leaves afterwards."""

import pytest

from balancer.events import Circumstances
from balancer.simulate.batches import Batch, BatchSimulation
from balancer.simulate.world import World
from balancer.vetoes import IMPORTING_READS, IMPORTING_S, IMPORTS_S


def cpu_s_before_moves(start: Circumstances) -> list[float]:
    simulation = BatchSimulation(World((1.0, 1.0)), Batch((8.0,) * 4, is_placeable=False, start=start), "ours", 1)
    simulation.run()
    return [job.base_cpu_s for job in simulation.jobs if job.base_cpu_s]


@pytest.mark.parametrize(
    ("start", "least_s"),
    [(Circumstances(lacks_semaphores=True), IMPORTS_S), (Circumstances(module_reads=IMPORTING_READS), IMPORTING_S)],
)
def test_a_job_leaves_only_after_its_start(start: Circumstances, least_s: float) -> None:
    assert min(cpu_s_before_moves(Circumstances())) < least_s <= min(cpu_s_before_moves(start))


def test_a_job_that_rests_never_leaves() -> None:
    assert cpu_s_before_moves(Circumstances(recall="it was brought home")) == []
