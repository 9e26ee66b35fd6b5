"""The deciding function: filters, choice, memory, drain, explanation and replay."""

import json
from pathlib import Path

import msgspec
import pytest

from balancer.decay import CPUJOB
from balancer.decide import choose, decide
from balancer.explain import explain
from balancer.facts import Hold, Limits, MoveTo, OwnFacts, PeerFacts, ProcessFacts, Stay, View
from balancer.migration_cost import MoveCost
from balancer.policies import POLICIES, policy_named
from balancer.pool_queue import QueuedTasks
from balancer.ring import DecisionRing, load_dump
from balancer.simulate.main import main as omsim
from omprotocol.reason import as_reason

GB = 1e9


def process(pid: int, **changes: object) -> ProcessFacts:
    usual = ProcessFacts(pid, 1, 20.0, 20.0, 1.0, 10e6, 30.0, 30.0, considered_cpu_s=20.0)
    return msgspec.structs.replace(usual, **changes)


def peer(node: int, load: float = 0.0, **changes: object) -> PeerFacts:
    usual = PeerFacts(node, load, 100 * load + 102, 1.0, 1.0, 4 * GB, 3 * GB, 1.0)
    return msgspec.structs.replace(usual, **changes)


def view(*processes: ProcessFacts, peers: tuple[PeerFacts, ...] = (), policy: str = "ours", **own: object) -> View:
    count = float(len(processes))
    facts = OwnFacts(1, count, 100 * count, 1.0, 1.0, 4 * GB, 1 * GB, steady_s=10.0)
    return View(
        msgspec.structs.replace(facts, **own), peers, processes, MoveCost(), policy, len(peers) + 1, peak_load=4.0
    )


THREE = (process(10), process(11, cpu_s=50.0), process(12, cpu_s=30.0, rss_bytes=2 * GB))


@pytest.mark.parametrize("policy", ["ours", "mosix", "opportunity"])
def test_a_crowded_node_sends_one_to_an_idle_node(policy: str) -> None:
    choice = choose(view(*THREE, peers=(peer(2), peer(3, 3.0)), policy=policy), 1)
    assert isinstance(choice, MoveTo)
    assert choice.targets[0] == 2


def test_old_and_small_processes_go_first() -> None:
    choice = choose(view(*THREE, peers=(peer(2),)), 1)
    assert isinstance(choice, MoveTo)
    assert choice.pid == 11


@pytest.mark.parametrize("policy", sorted(POLICIES))
def test_equal_nodes_exchange_nothing(policy: str) -> None:
    crowd = (process(10), process(11))
    assert isinstance(choose(view(*crowd, peers=(peer(2, 2.0), peer(3, 1.0)), policy=policy), 1), Stay)


@pytest.mark.parametrize(
    ("cpu_s", "remaining_s", "moves"), [(8.0, None, False), (20.0, None, True), (20.0, 5.0, False), (3.0, 30.0, True)]
)
def test_a_compiler_moves_for_the_load_only_if_it_will_run_long(
    cpu_s: float, remaining_s: float | None, moves: bool
) -> None:
    def is_moved(is_compiler: bool, **own: object) -> bool:
        facts = {"cpu_s": cpu_s, "remaining_s": remaining_s, "is_placeable_compiler": is_compiler}
        crowd = (process(pid, **facts) for pid in (10, 11, 12))
        return isinstance(choose(view(*crowd, peers=(peer(2),), **own), 1), MoveTo)

    assert (is_moved(False), is_moved(True)) == (True, moves)
    assert is_moved(True, draining=True)
    assert is_moved(True, mem_used=4.1 * GB)


@pytest.mark.parametrize(
    ("rss_bytes", "cpu_s", "plain", "wide"),
    [
        (150e6, 1.5, False, False),
        (150e6, 2.5, False, True),
        (250e6, 2.5, False, False),
        (150e6, 6.0, True, True),
        (20e6, 0.5, False, False),
    ],
)
def test_a_large_worker_of_a_wide_job_moves_sooner(rss_bytes: float, cpu_s: float, plain: bool, wide: bool) -> None:
    def is_moved(is_wide: bool) -> bool:
        pair = (process(pid, cpu_s=cpu_s, rss_bytes=rss_bytes, is_wide=is_wide) for pid in (10, 11))
        return isinstance(choose(view(*pair, peers=(peer(2),), steady_s=cpu_s), 1), MoveTo)

    assert (is_moved(False), is_moved(True)) == (plain, wide)


@pytest.mark.parametrize(
    ("cpu_s", "pool_workers", "is_wide", "peer_load", "moves"),
    [
        (2.0, 4, True, 0.0, True),
        (1.0, 4, True, 0.0, False),
        (2.0, 1, True, 0.0, False),
        (2.0, 4, False, 0.0, False),
        (2.0, 4, True, 1.0, False),
    ],
)
def test_a_worker_that_would_take_over_tasks_of_its_siblings_moves_sooner(
    cpu_s: float, pool_workers: int, is_wide: bool, peer_load: float, moves: bool
) -> None:
    pool = (process(pid, cpu_s=cpu_s, rss_bytes=600e6, is_wide=is_wide, pool_workers=pool_workers) for pid in range(4))
    assert isinstance(choose(view(*pool, peers=(peer(2, peer_load),), steady_s=4 * cpu_s), 1), MoveTo) == moves


@pytest.mark.parametrize(
    ("cpu_s", "queued", "peer_load", "moves"),
    [
        (0.3, None, 0.0, False),
        (0.3, QueuedTasks(7.5, True), 0.0, True),
        (0.3, QueuedTasks(7.5, False), 0.0, True),
        (0.3, QueuedTasks(7.5, True), 1.0, False),
        (0.3, QueuedTasks(1.25, True), 0.0, False),
        (1.8, QueuedTasks(0.25, True), 0.0, False),
        (1.8, QueuedTasks(0.25, False), 0.0, True),
    ],
)
def test_a_large_worker_moves_by_the_tasks_in_its_queue(
    cpu_s: float, queued: QueuedTasks | None, peer_load: float, moves: bool
) -> None:
    pool = (process(pid, cpu_s=cpu_s, rss_bytes=600e6, is_wide=True, pool_workers=4, queued=queued) for pid in range(4))
    assert isinstance(choose(view(*pool, peers=(peer(2, peer_load),), steady_s=4 * cpu_s), 1), MoveTo) == moves


@pytest.mark.parametrize(("cpu_s", "pool_workers", "moves"), [(3.5, 1, True), (3.5, 3, False), (8.0, 3, True)])
def test_a_large_worker_of_a_pool_is_slow_to_leave_for_a_busy_node(
    cpu_s: float, pool_workers: int, moves: bool
) -> None:
    pool = (process(pid, cpu_s=cpu_s, rss_bytes=300e6, is_wide=True, pool_workers=pool_workers) for pid in range(3))
    assert isinstance(choose(view(*pool, peers=(peer(2, 1.0),), steady_s=3 * cpu_s), 1), MoveTo) == moves


@pytest.mark.parametrize(
    ("cpu_s", "soon_bytes", "moves"), [(0.3, 200e6, False), (0.3, 0, True), (0.3, 500e6, True), (1.5, 200e6, True)]
)
def test_a_large_program_stays_while_it_loads(cpu_s: float, soon_bytes: float, moves: bool) -> None:
    crowd = (process(pid, cpu_s=cpu_s, rss_bytes=45e6, soon_bytes=soon_bytes) for pid in range(10, 14))
    assert isinstance(choose(view(*crowd, peers=(peer(2),)), 1), MoveTo) == moves


@pytest.mark.parametrize(("serving_load", "moves"), [(0.0, True), (0.6, False)])
def test_the_work_of_a_move_causes_no_further_move(serving_load, moves):
    seen = view(process(10), process(11), peers=(peer(2, 1.0),), load=2.6, serving_load=serving_load)
    assert isinstance(choose(seen, 1), MoveTo) == moves


@pytest.mark.parametrize(("rss_bytes", "moves"), [(100e6, True), (200e6, False)])
def test_a_small_wide_job_need_not_wait_for_a_steady_load_while_a_node_is_idle(rss_bytes, moves):
    pair = (process(pid, cpu_s=5.0, rss_bytes=rss_bytes, is_wide=True) for pid in (10, 11))
    assert isinstance(choose(view(*pair, peers=(peer(2),), steady_s=0.0, crowded_s=10.0), 1), MoveTo) == moves


def test_a_lone_process_moves_to_a_faster_node() -> None:
    assert isinstance(choose(view(process(10), peers=(peer(2, speed=3.0),)), 1), MoveTo)


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"locked": True}, "locked"),
        ({"vetoes": ("monkey", "clone_vm")}, "cannot move: monkey, clone_vm"),
        ({"exempt": "a system service"}, "a system service"),
        ({"allowed": frozenset({7})}, "not among the nodes its user allowed"),
        ({"left": ((2, 3.0),)}, "was there a moment ago"),
        ({"previous_node": 3, "here_s": 0.1}, "rests"),
        ({"rss_bytes": 3.5 * GB}, "too little memory free"),
    ],
)
def test_a_filtered_process_stays_and_explain_says_why(changes: dict[str, object], words: str) -> None:
    decision = decide(view(process(10, **changes), load=3.0, peers=(peer(2),)), 5.0, 1)
    assert isinstance(decision.choice, Stay)
    assert any(words in line for line in explain(decision, 10).lines)
    assert words in explain(decision, 10).summary


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"distrust": "says its load is -1 processes"}, "distrusted: says its load is -1 processes"),
        ({"refuses": "takes no guests (block)"}, "block"),
        ({"age_s": 99.0}, "last heard of 99 s ago"),
    ],
)
def test_a_distrusted_node_gets_nothing_and_explain_says_why(changes: dict[str, object], words: str) -> None:
    decision = decide(view(*THREE, peers=(peer(2, **changes),)), 5.0, 1)
    assert isinstance(decision.choice, Stay)
    assert any(words in line for line in explain(decision, 11, 2).lines)
    assert words in explain(decision, 11, 2).summary
    assert words in explain(decision, 11).summary


@pytest.mark.parametrize(
    ("changes", "node_changes", "advice"),
    [
        ({"allowed": frozenset({7})}, {}, "Allow it more nodes"),
        ({"rss_bytes": 3.5 * GB}, {}, "Free some memory"),
        ({}, {"refuses": "is being emptied"}, "Wait until"),
        ({}, {"refuses": "another kernel", "incompatible": "another kernel"}, "Ask an administrator"),
    ],
)
def test_the_advice_is_for_the_node_whose_cause_is_easiest_to_remove(changes, node_changes, advice) -> None:
    peers = peer(2, age_s=99.0), peer(3, **node_changes)
    decision = decide(view(process(10, **changes), load=3.0, peers=peers), 5.0, 1)
    assert as_reason(explain(decision, 10).reason).advice.startswith(advice)


def test_stay_lstay_and_a_move_under_way() -> None:
    peers = (peer(2),)
    assert isinstance(choose(view(*THREE, peers=peers, stay=True), 1), Stay)
    assert isinstance(choose(view(*THREE, peers=peers, moving_out=True), 1), Stay)
    guest = process(13, home=9)
    choice = choose(view(*THREE, guest, peers=peers, lstay=True), 1)
    assert isinstance(choice, MoveTo)
    assert choice.pid == 13


def test_frequent_calls_to_home_keep_a_process_there_unless_it_is_a_cpujob() -> None:
    chatty = {"io_calls_per_s": 8000.0}
    assert isinstance(choose(view(process(10, **chatty), load=2.0, peers=(peer(2),)), 1), Stay)
    chosen = choose(view(process(10, decay_class=CPUJOB, **chatty), load=2.0, peers=(peer(2),)), 1)
    assert isinstance(chosen, MoveTo)


def test_memory_shortage_moves_the_smallest_process_that_relieves_it() -> None:
    crowd = (process(10, rss_bytes=0.1 * GB), process(11, rss_bytes=0.5 * GB), process(12, rss_bytes=2 * GB))
    choice = choose(view(*crowd, mem_used=4.1 * GB, peers=(peer(2, mem_free=2 * GB), peer(3))), 1)
    assert isinstance(choice, MoveTo)
    assert (choice.pid, choice.targets[0], choice.step) == (11, 3, "memory")


def test_a_process_that_grows_leaves_before_memory_is_short() -> None:
    grows = process(11, rss_bytes=1 * GB, soon_bytes=3 * GB)
    choice = choose(view(process(10), grows, peers=(peer(2, mem_free=8 * GB, mem_total=8 * GB),)), 1)
    assert isinstance(choice, MoveTo)
    assert (choice.pid, choice.step) == (11, "memory")
    nowhere = choose(view(process(10), grows, peers=(peer(2, 2.0, mem_free=1 * GB),)), 1)
    assert isinstance(nowhere, Stay)  # no process is suspended for a shortage that is only predicted


def test_short_memory_without_room_elsewhere_suspends_one() -> None:
    crowd = (process(10, rss_bytes=1 * GB), process(11, rss_bytes=3 * GB))
    full = peer(2, mem_free=0.3 * GB)
    choice = choose(view(*crowd, mem_used=4.1 * GB, peers=(full,)), 1)
    assert isinstance(choice, Hold)
    assert choice.pid == 11
    waiting = process(11, rss_bytes=3 * GB, held=True)
    choice = choose(view(crowd[0], waiting, peers=(peer(3, mem_free=3.5 * GB),)), 1)
    assert isinstance(choice, MoveTo)
    assert choice.pid == 11


def test_a_drained_node_sends_guests_first_and_ends_empty() -> None:
    guest = process(13, home=9)
    choice = choose(view(*THREE, guest, peers=(peer(2, 5.0),), draining=True), 1)
    assert isinstance(choice, MoveTo)
    assert (choice.pid, choice.step) == (13, "drain")
    assert isinstance(choose(view(process(10, exempt="reads its terminal"), peers=(peer(2),), draining=True), 1), Stay)


def test_many_nodes_do_not_all_choose_the_same_target() -> None:
    peers = tuple(peer(node) for node in range(2, 12))
    firsts = set()
    for seed in range(60):
        choice = choose(view(*THREE, peers=peers), seed)
        assert isinstance(choice, MoveTo)
        firsts.add(choice.targets[0])
    assert len(firsts) >= 8


def test_the_ring_is_dumped_and_replayed(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    ring = DecisionRing(kept=3)
    for seed in range(5):
        ring.add(decide(view(*THREE, peers=(peer(2), peer(3))), float(seed), seed))
    ring.add(decide(view(process(10)), 9.0, 9))
    dump = tmp_path / "decisions.json"
    dump.write_text(json.dumps({"version": 1, "kind": "decisions", "data": {"decisions": ring.plain()}}))
    again = load_dump(dump.read_bytes())
    assert [d.at for d in again] == [2.0, 3.0, 4.0, 9.0]
    assert again == ring.decisions()
    assert omsim(["replay", str(dump), "--explain", "11"]) == 0
    said = capsys.readouterr().out
    assert said.count("the same again") == 4
    assert "Node 2: load 0 % on 1 CPUs of speed 15000" in said
    dump.write_text(dump.read_text().replace('"pid": 11, "targets"', '"pid": 12, "targets"'))
    assert omsim(["replay", str(dump)]) == 1
    dump.write_text("[]")
    assert omsim(["replay", str(dump)]) == 2


def test_explain_uses_the_recorded_decision() -> None:
    decision = decide(view(*THREE, peers=(peer(2), peer(3, 3.0))), 5.0, 1)
    assert explain(decision, 11).summary.startswith("Process 11 is to move to the first of 2")
    assert "process 11 is to move first" in explain(decision, 10).summary
    assert any("pays" in line for line in explain(decision, 11, 2).lines)
    assert any("Nothing was known of node 77" in line for line in explain(decision, 11, 77).lines)
    assert any("did not run" in line for line in explain(decision, 99).lines)
    assert "not using the CPU" in explain(decision, 99).summary
    assert "no other node reports" in explain(decide(view(*THREE), 5.0, 1), 10).summary
    assert "a processor to itself" in explain(decide(view(process(10), peers=(peer(2),)), 5.0, 1), 10).summary


def test_unknown_policies_are_named() -> None:
    with pytest.raises(ValueError, match="mosix"):
        policy_named("wishful")


def test_a_process_that_fits_nowhere_moves_only_where_nodes_have_swap() -> None:
    crowd = tuple(process(10 + i, rss_bytes=0.5 * GB) for i in range(4))
    tight = view(*crowd, mem_used=4.1 * GB, peers=(peer(2, mem_free=0.1 * GB),))
    strict = msgspec.structs.replace(tight, limits=Limits(hold_when_short=False))
    paging = msgspec.structs.replace(tight, limits=Limits(hold_when_short=False, overcommit=True))
    assert isinstance(choose(strict, 1), Stay)
    choice = choose(paging, 1)
    assert isinstance(choice, MoveTo)
    assert choice.step == "paging"
