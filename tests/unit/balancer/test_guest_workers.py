"""When a guest goes home so that its workers can spread."""

from typing import Any

import pytest
from msgspec.structs import replace

from balancer.facts import OwnFacts, PeerFacts, ProcessFacts, View
from balancer.guest_workers import reason_to_return
from balancer.migration_cost import MoveCost

HOST = OwnFacts(node=2, load=3.0, local_load=300.0, speed=1.0, cpus=1.0, mem_total=8e9, mem_used=1e9)
HOME = PeerFacts(node=1, load=0.0, exported_load=0.0, speed=1.0, cpus=1.0, mem_total=8e9, mem_free=4e9, age_s=0.5)
WORKER = ProcessFacts(pid=50, home=2, cpu_s=2.0, recent_cpu_s=2.0, demand=1.0, rss_bytes=1e7, here_s=5.0)


def reason(host: OwnFacts = HOST, peers: tuple[PeerFacts, ...] = (HOME,), worker: ProcessFacts = WORKER) -> str:
    return reason_to_return(View(host, peers, (), MoveCost(), "ours", 3), HOME.node, [worker] * 3)


def test_workers_that_crowd_a_host_go_home_if_any_node_has_a_free_processor() -> None:
    assert reason() == "its 3 workers wait for processors on node 2, and node 1 has a free one"
    assert "node 3 has a free one" in reason(peers=(replace(HOME, load=2.0), replace(HOME, node=3)))


def test_processes_that_would_move_together_at_home_too_stay() -> None:
    view, stages = View(HOST, (HOME,), (), MoveCost(), "ours", 2), [WORKER, replace(WORKER, pid=51)]
    assert reason_to_return(view, HOME.node, stages, [[50], [51]])
    assert not reason_to_return(view, HOME.node, stages, [[49, 50, 51]])


@pytest.mark.parametrize(
    "change",
    [
        {"host": replace(HOST, cpus=4.0)},
        {"host": replace(HOST, stay=True)},
        {"worker": replace(WORKER, here_s=1.0)},
        {"worker": replace(WORKER, demand=0.3)},
        {"worker": replace(WORKER, rss_bytes=2e9)},
        {"peers": (replace(HOME, load=1.0),)},
        {"peers": (replace(HOME, load=1.0), replace(HOME, node=3, refuses="takes no guests (block)"))},
        {"peers": (replace(HOME, node=3),)},
    ],
)
def test_they_stay_if_the_way_home_gains_nothing_or_is_not_safe(change: dict[str, Any]) -> None:
    assert reason(**change) == ""
