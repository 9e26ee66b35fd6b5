"""Which processes move together, and how the core treats such a subtree."""

import pytest
from msgspec.structs import replace

from balancer.events import (
    AskLease,
    AwaySample,
    HoldProcess,
    LeaseAnswered,
    MoveEnded,
    ProcessSample,
    StartMove,
    Tick,
    VectorReceived,
)
from balancer.node import BalancerCore
from balancer.subtrees import LARGEST_SHARE, ActiveProcess, Forest, OpenChannels
from tests.unit.balancer.test_node import GB, core, entry

BUSY, LIGHT = ActiveProcess(1.0, 2.0), ActiveProcess(0.1, 0.2)
SHARING = BUSY._replace(channels=OpenChannels(memory=frozenset({"batch"})))
SIBLINGS = {2: 1, 3: 2, 4: 2, 5: 2, 6: 2}


def stage(reads: str = "", writes: str = "", size_bytes: float = 200e6) -> ActiveProcess:
    """Each letter is a pipe."""
    return BUSY._replace(
        io_bytes=size_bytes, channels=OpenChannels(frozenset(reads.encode()), frozenset(writes.encode()))
    )


PIPELINE = {3: stage("", "a"), 4: stage("a", "")}
SHAPES = {
    "idle child": ({2: 1, 3: 2}, {2: BUSY}, [[2, 3]]),
    "compressor behind a shell": ({2: 1, 3: 2, 4: 3}, {2: BUSY, 4: LIGHT}, [[2, 3, 4]]),
    "below two wrappers": ({2: 1, 3: 2, 4: 3, 5: 4}, {4: BUSY}, [[4, 5]]),
    "busy child": ({2: 1, 3: 2}, {2: BUSY, 3: BUSY}, [[3]]),
    "loader of a fork server": ({2: 1, 3: 2, 4: 3}, {2: SHARING, 4: SHARING}, [[2, 3, 4]]),
    "launcher": (SIBLINGS, {2: LIGHT, 3: BUSY, 4: BUSY}, [[3], [4]]),
    "heavy pipeline": ({2: 1, 3: 2, 4: 2}, PIPELINE, [[2, 3, 4]]),
    "light pipeline": (SIBLINGS, {3: stage("", "a"), 4: stage("a", "", 1e6)}, [[3], [4]]),
    "light last stage": (SIBLINGS, PIPELINE | {4: stage("a", "b"), 5: stage("b", "", 1e3)}, [[2, 3, 4, 5, 6]]),
    "pipeline beside other work": (SIBLINGS, PIPELINE | {5: BUSY}, [[3], [4], [5]]),
    "common output": (SIBLINGS, PIPELINE | {5: stage("", "a")}, [[3], [4], [5]]),
    "jobserver": (SIBLINGS, {3: stage("a", "a"), 4: stage("a", "a")}, [[3], [4]]),
    "pool with a queue": ({2: 1, 3: 2}, {2: stage("", "a"), 3: stage("a")._replace(is_worker=True)}, [[3]]),
    "pool with pipes": (SIBLINGS, {2: stage("", "abc"), 3: stage("a"), 4: stage("b"), 5: stage("c")}, [[3], [4], [5]]),
    "reused PID": ({2: 3, 3: 2}, {2: SHARING, 3: SHARING}, [[3, 2]]),
}


@pytest.mark.parametrize("name", SHAPES)
def test_the_smallest_subtree_that_keeps_heavy_links_inside_is_chosen(name: str) -> None:
    parents, active, expected = SHAPES[name]
    assert sorted(Forest(parents, active).subtrees().values()) == expected


def test_a_launcher_does_little_and_less_than_its_descendants() -> None:
    script = Forest({2: 1, 3: 2, 4: 2, 5: 3, 6: 4}, {2: LIGHT, 4: BUSY, 5: BUSY})
    assert list(filter(script.is_launcher, script.members(2))) == [2, 3]


def test_stages_are_judged_apart_if_their_pipeline_cannot_leave_or_is_the_whole_load() -> None:
    forest, apart = Forest(SIBLINGS, PIPELINE), {3: [3], 4: [4]}
    assert forest.subtrees(must_stay=lambda pid: pid == 2) == apart
    assert forest.subtrees(refused={2}) == apart
    assert forest.subtrees(largest_share=LARGEST_SHARE) == apart
    assert (forest.piped_bytes(3, [3]), forest.piped_bytes(3, [2, 3, 4]), forest.is_streaming(3)) == (200e6, 0, True)


@pytest.mark.parametrize(
    ("standard_input", "cpu_s", "expected"),
    [("a", 0.2, True), ("a", 1.0, False), ("b", 0.2, False)],
    ids=["new", "proven", "only inherited"],
)
def test_a_new_stage_is_known_while_the_next_waits_for_its_first_data(standard_input, cpu_s, expected):
    reader = OpenChannels(frozenset(b"ab"), standard_input=ord(standard_input))
    active = {3: stage("", "a")._replace(cpu_s=cpu_s), 4: ActiveProcess(0.0, 0.05, channels=reader)}
    assert [Forest(SIBLINGS, active).is_unproven_stage(pid) for pid in (2, 3, 4)] == [False, expected, expected]


def test_the_search_for_new_stages_looks_at_each_sibling_twice_at_most(monkeypatch):
    looks, outputs = [], OpenChannels.outputs
    monkeypatch.setattr(OpenChannels, "outputs", lambda channels: looks.append(channels) or outputs(channels))
    active = dict.fromkeys(range(2, 302), LIGHT)
    forest = Forest(dict.fromkeys(active, 1), active)
    assert not any(map(forest.is_unproven_stage, active))
    assert len(looks) == 2 * len(active)


def pipelines(roots: list[int], now: float, home: int = 1) -> tuple[ProcessSample, ...]:
    """For each root, a shell with two stages that pass 1 GB for each second of CPU time."""
    cpu_s, found = now / (2 * len(roots)), []
    for root in roots:
        one = ProcessSample(root + 2, home, cpu_s, now - cpu_s, 10e6, now, io_bytes=GB * cpu_s, root=root)
        shell = ProcessSample(root, home, 0.0, 0.0, 1e6, now, is_idle=True)
        found += [shell, replace(one, pid=root + 1, readers=(root + 2,)), one]
    return tuple(found)


def asks(made: BalancerCore, tick: Tick, now: float) -> list[AskLease]:
    made.handle(VectorReceived(2, ((entry(2, int(now)), 0.0),)), now)
    return [one for one in made.handle(tick, now) if isinstance(one, AskLease)]


def first_move(made: BalancerCore, roots: list[int], home: int = 1, used: float = GB) -> StartMove:
    (ask,) = next(filter(None, (asks(made, Tick(pipelines(roots, now, home), 4 * GB, used), now) for now in (1, 2, 3))))
    assert (ask.ask.demand, ask.ask.rss_bytes) == (2.0, 21e6)
    (move,) = made.handle(LeaseAnswered(ask.ask.ask_id, 2, True, 0.0), 3)
    assert isinstance(move, StartMove)
    return move


@pytest.mark.parametrize("home", [1, 3])
@pytest.mark.parametrize(("step", "roots"), [("load", [10, 20]), ("drain", [10]), ("memory", [10])])
def test_a_subtree_leaves_as_a_whole(step: str, roots: list[int], home: int) -> None:
    made = core((2,), draining=step == "drain")
    move = first_move(made, roots, home, 3.81 * GB if step == "memory" else GB)
    assert (move.pid, move.descendants, move.step) == (10, (11, 12), step)
    assert made.explain(12, None, 3).summary.startswith("Process 12 is to move")
    assert made.handle(MoveEnded(10, 2, True), 3) == []
    assert made.load() == 2 * (len(roots) - 1)


def test_a_subtree_that_is_nearly_the_whole_load_stays() -> None:
    made = core((2,))
    assert not any(asks(made, Tick(pipelines([10], now), 4 * GB, GB, other_load=0.5), now) for now in range(1, 60))


def test_its_busy_members_are_suspended_together() -> None:
    commands = core(()).handle(Tick(pipelines([10, 20], 5), 4 * GB, 4 * GB), 5)
    assert [one.pid for one in commands if isinstance(one, HoldProcess)] == [21, 22]


def test_a_host_whose_new_guests_wait_for_their_libraries_gets_no_more() -> None:
    made = core((2,))
    made.handle(MoveEnded(first_move(made, [10, 20]).pid, 2, True), 3)

    def is_sending(now: int) -> bool:
        pair = tuple(ProcessSample(pid, 1, now / 2, now / 2, 1e6, now) for pid in (30, 31))
        return bool(asks(made, Tick(pair, 4 * GB, GB, (AwaySample(10, 2, 0.01 * now),)), now))

    assert next(filter(is_sending, range(4, 30))) == 18
