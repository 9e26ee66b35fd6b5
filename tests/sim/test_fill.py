"""In the simulation of bench/fill, the balancer fills four wide nodes over gigabit within seconds."""

import msgspec
import pytest

from bench.fill.model import Cost, PoolCosts, PoolStart, Shape

MB = 1e6
SHAPE = Shape(nodes=4, cpus=16, mbit=1000)
SCIKIT_LEARN = PoolCosts(136 * MB, 0.83, Cost(1.6, 1.3, 0.8, 76 * MB, 32 * MB), Cost(1.3, 1.0, 0.7, 45 * MB, 32 * MB))
PANDAS = PoolCosts(61 * MB, 0.0, Cost(0.7, 0.6, 0.5, 45 * MB, 15 * MB), Cost(0.7, 0.6, 0.5, 25 * MB, 15 * MB))
DATA = PoolCosts(215 * MB, 0.0, Cost(2.4, 0.6, 0.6, 218 * MB, 215 * MB), Cost(1.1, 0.7, 0.8, 7 * MB, 5 * MB), True)


@pytest.mark.parametrize(
    ("costs", "most_s"), [(SCIKIT_LEARN, 40), (PANDAS, 25), (DATA, 25)], ids=["scikit-learn", "pandas", "data"]
)
def test_a_pool_fills_the_cluster_in_time_but_no_faster_than_its_link(costs: PoolCosts, most_s: float) -> None:
    least_s = (3 * costs.first.sent_bytes + 45 * costs.further.sent_bytes) / SHAPE.bytes_per_s
    assert least_s < PoolStart(SHAPE, costs).until_full().seconds < most_s


def test_placed_workers_queue_for_the_single_thread_of_their_host() -> None:
    placed = PoolCosts(136 * MB, 0.83, Cost(3.0, 1.0, 2.0, 50 * MB), Cost(1.5, 0.3, 1.5, 5 * MB), is_placed=True)
    seconds = PoolStart(SHAPE, msgspec.structs.replace(placed, serial_s=0.5)).until_full().seconds
    assert seconds == pytest.approx(3.0 + 15 * 0.5, abs=0.5)
