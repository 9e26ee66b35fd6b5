"""A pool's worker leaves only with tasks that are worth it, and comes back as soon as they no longer are."""

import msgspec
import pytest

from balancer.events import AskLease, AwaySample, BringHome, LockSample, ProcessSample, RecentTasks
from tests.unit.balancer.test_history import SHIM, jobs, tick, with_one_away
from tests.unit.balancer.test_node import core

CHANGE_S = 4


@pytest.mark.parametrize(
    ("task_s", "size_bytes", "cpus", "is_declared", "moves"),
    [
        (0.001, 200, 1, False, False),
        (0.01, 200, 1, False, False),
        (0.1, 200, 1, False, True),
        (0.02, 2e6, 1, False, False),
        (0.2, 2e7, 1, False, False),
        (1.0, 2e7, 1, False, True),
        (0.1, 200, 16, False, False),  # home alone does more tasks than the lock allows across the network
        (1.0, 200, 16, False, True),
        (0.001, 200, 1, True, False),
        (0.01, 200, 1, True, True),
        (0.1, 200, 16, True, True),
    ],
)
def test_a_worker_with_short_tasks_stays(
    task_s: float, size_bytes: float, cpus: int, is_declared: bool, moves: bool
) -> None:
    made = core(members=(2,))
    made.settings = msgspec.structs.replace(made.settings, cpus=cpus)
    recent = RecentTasks(10, 10 * size_bytes, 10 * task_s, is_declared)
    commands = [one for now in (60.0, 70.0) for one in tick(made, jobs(4 * cpus, now, recent_tasks=recent), now)]
    assert any(isinstance(command, AskLease) for command in commands) == moves


@pytest.mark.parametrize(
    ("turns", "computed", "served", "held", "busy_at_home", "returns"),
    [
        pytest.param(120, 0.1, 0.3, 0.8, 1.0, True, id="serving costs more than it computes"),
        pytest.param(80, 0.5, 0.2, 0.8, 0.4, True, id="its siblings wait for the lock"),
        pytest.param(80, 0.5, 0.2, 0.8, 1.0, False, id="its siblings are busy all the same"),
        pytest.param(8, 0.5, 0.05, 0.1, 0.0, False, id="home is idle for another reason"),
        pytest.param(0, 0.0, 0.1, 0.0, 0.0, False, id="it is in a long task"),
        pytest.param(0, 0.0, 0.3, 1.0, 0.3, True, id="one transfer takes longer than its last tasks"),
        pytest.param(0, 0.0, 0.3, 0.4, 0.3, False, id="one transfer takes less time than its last tasks"),
    ],
)
def test_a_worker_returns_at_the_first_tick_after_its_tasks_have_become_too_short(
    turns: int, computed: float, served: float, held: float, busy_at_home: float, returns: bool
) -> None:
    made, move = with_one_away()
    orders = []
    for age_s in range(1, CHANGE_S + 3):
        early_s, late_s = min(age_s, CHANGE_S), max(0, age_s - CHANGE_S)
        cpu_s = 0.9 * early_s + computed * late_s
        locks = LockSample(8 * early_s + turns * late_s, 0.05 * early_s + held * late_s, cpu_s)
        worker = AwaySample(move.pid, 2, age_s, serving_s=0.1 + served * late_s, locks=locks)
        sibling = ProcessSample(30, 1, early_s + busy_at_home * late_s, 0.0, 1e6, locked=True)
        commands = tick(made, (sibling, SHIM), 10.0 + age_s, worker)
        orders += [(late_s, one.pid, one.program) for one in commands if isinstance(one, BringHome)]
    assert orders == [(1, move.pid, "job")] * returns


@pytest.mark.parametrize(
    ("count", "computed", "served", "returns"),
    [(2, 0.1, 0.3, True), (2, 0.9, 0.3, False), (30, 0.01, 0.03, True), (30, 0.0, 0.005, False)],
)
def test_placed_workers_are_judged_by_their_share(count: int, computed: float, served: float, returns: bool) -> None:
    made, _ = with_one_away()
    pids, orders = range(100, 100 + count), []
    for pid in pids:
        made.returns.placed(pid, 2, "pool", 10.0)
    for age_s in range(1, 4):
        locks, serving_s = LockSample(100 * age_s, 0.0, computed * age_s), 50 + served * age_s
        workers = [AwaySample(pid, 2, locks.cpu_s, serving_s=serving_s, locks=locks, is_placed=True) for pid in pids]
        orders += [one for one in tick(made, (SHIM,), 10.0 + age_s, *workers) if isinstance(one, BringHome)]
    assert [(one.pid, one.program) for one in orders] == [(pid, "pool") for pid in pids] * returns
