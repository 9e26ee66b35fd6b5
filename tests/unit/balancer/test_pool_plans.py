"""Where the workers of an announced pool start."""

import pytest

from balancer.starts.admission import HOME
from balancer.starts.lifetimes import Executable, Lifetimes, PlacedRun
from balancer.starts.memory_needs import UNKNOWN_BYTES
from balancer.starts.pools import KEPT_S, PoolPlans
from balancer.starts.slots import KEPT_FREE_BYTES, NodeSize, Slots

SCRIPT = Executable("/python3", 7)
PARENT = 100


def plans_for(*hosts: NodeSize, home_load: float = 0.0) -> PoolPlans:
    slots = Slots()
    slots.offer(NodeSize(1, 4, 1.0), hosts, 0.0)
    slots.home_load = home_load
    return PoolPlans(slots)


@pytest.mark.parametrize(
    ("workers", "home_load", "expected"),
    [
        (4, 0, {}),
        (5, 0, {}),
        (6, 0, {2: 2}),
        (9, 0, {2: 4}),
        (10, 0, {2: 4, 3: 2}),
        (99, 0, {2: 4, 3: 4}),
        (4, 3, {2: 3}),
    ],
)
def test_hosts_are_filled_in_turn_and_none_gets_one_worker(workers: int, home_load: int, expected: dict) -> None:
    plans = plans_for(NodeSize(2, 4, 1.0), NodeSize(3, 4, 1.0), home_load=home_load)
    assert plans.add(PARENT, SCRIPT.workers, workers, None, 0.0) == expected


@pytest.mark.parametrize(
    ("host", "expected"),
    [
        (NodeSize(2, 1, 1.0), {}),
        (NodeSize(2, 4, 1.0, load=1.0), {2: 3}),
        (NodeSize(2, 4, 1.0, load=3.0), {}),
        (NodeSize(2, 4, 0.3), {}),
        (NodeSize(2, 4, 1.0, has_slow_link=True), {}),
        (NodeSize(2, 4, 1.0, free_bytes=KEPT_FREE_BYTES + 2.5 * UNKNOWN_BYTES), {2: 2}),
        (NodeSize(3, 4, 1.0), {}),
    ],
)
def test_a_host_needs_free_processors_speed_memory_and_permission(host: NodeSize, expected: dict) -> None:
    assert plans_for(host).add(PARENT, SCRIPT.workers, 8, {2}, 0.0) == expected


def test_home_is_filled_first_and_a_second_pool_gets_what_is_left() -> None:
    plans = plans_for(NodeSize(2, 6, 1.0))
    assert plans.add(PARENT, SCRIPT.workers, 6, None, 0.0) == {2: 2}
    assert plans.add(PARENT + 1, SCRIPT.workers, 6, None, 0.0) == {2: 4}
    assert [plans.take(PARENT, 1.0) for _ in range(7)] == [HOME] * 4 + [2, 2, HOME]
    assert plans.program_of(PARENT) is None
    assert plans.expire(KEPT_S - 1) == {SCRIPT.path}
    assert plans.expire(KEPT_S) == set()


def test_workers_rest_after_a_recall_but_not_for_having_been_idle() -> None:
    lifetimes = Lifetimes()
    assert not any(lifetimes.note(PlacedRun(1000, SCRIPT.workers, "ended", "", 0.0, 9.0), 0) for _ in range(9))
    assert not lifetimes.note(PlacedRun(1000, SCRIPT.workers, "recalled", "x"), 0)
    assert lifetimes.note(PlacedRun(1000, SCRIPT.workers, "recalled", "x"), 0)
    assert (lifetimes.programs, lifetimes.rest_of(1000, SCRIPT, 1)) == ([], None)
