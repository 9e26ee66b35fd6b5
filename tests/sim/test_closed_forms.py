"""The simulator against what queueing theory says, where there are closed forms."""

import pytest

from balancer.draw import Draw
from balancer.gossip import GossipPlan
from balancer.simulate.cluster import Simulation
from balancer.simulate.figures import mean
from balancer.simulate.outcome import outcome
from balancer.simulate.streams import StreamJob, exponential, pareto_stream
from balancer.simulate.world import World
from tests.support.tiers import slow


@pytest.mark.parametrize("rho", [0.5, slow(0.8)])
def test_without_balancing_a_node_is_a_queue_with_processor_sharing(rho: float) -> None:
    """M/G/1-PS: the mean slowdown is 1 / (1 - rho), whatever the sizes are."""
    nodes, horizon_s = 60, 500.0
    stream = pareto_stream(1, [1.0] * nodes, rho, horizon_s, high_s=5.0)
    simulation = Simulation(World((1.0,) * nodes), stream, "none", 1)
    simulation.run()
    assert outcome(simulation, "none", 1, warm_s=50.0).slowdown == pytest.approx(1 / (1 - rho), rel=0.05)


@pytest.mark.parametrize(("rho", "fluid"), [(0.5, 1.266), slow(0.7, 1.614)])
def test_two_choices_come_near_the_fluid_limit(rho: float, fluid: float) -> None:
    """Mitzenmacher: mean time in the system, in service times, for exponential sizes and many nodes."""
    nodes, horizon_s, warm_s = 50, 130.0, 30.0
    draw = Draw(5)
    stream: list[StreamJob] = []
    at = exponential(draw, 1 / (rho * nodes))
    while at < horizon_s:
        stream.append(StreamJob(at, exponential(draw, 1.0), 1e6, 1 + draw.below(nodes)))
        at += exponential(draw, 1 / (rho * nodes))
    plan = GossipPlan(window=4, oldest=4, push_pull=False)
    simulation = Simulation(World((1.0,) * nodes), stream, "two-choices", 1, plan=plan)
    simulation.run()
    settled = [job for job in simulation.jobs if job.arrived_s >= warm_s]
    in_system = mean([job.done_s - job.arrived_s for job in settled]) / mean([job.size_s for job in settled])
    assert in_system == pytest.approx(fluid, rel=0.07)
