"""What the balancer learns from earlier runs, from exits, from its moves and from processes away."""

import msgspec
import pytest

from balancer.decay import CPUJOB, DecayChoice
from balancer.decide import choose
from balancer.events import (
    AnswerLease,
    AskLease,
    AwaySample,
    BringHome,
    Command,
    LeaseAnswered,
    LeaseAsked,
    MoveEnded,
    ProcessesEnded,
    ProcessSample,
    SendVector,
    StartMove,
    Tick,
    TickSoon,
    VectorReceived,
)
from balancer.facts import MoveTo, Stay
from balancer.history import MAX_PROGRAMS, MEASURED_LOSS_S, STALLED_S, History, PastRun, median_remaining_s
from balancer.leases import MAX_PENDING, LeaseAsk
from balancer.migration_cost import MoveCost, learn
from balancer.node import BalancerCore
from tests.unit.balancer.test_decide import peer, process, view
from tests.unit.balancer.test_node import GB, core, entry, loops

SHIM = ProcessSample(99, 1, 0.0, 0.0, 1e6, exempt="it is part of openMosix", yields=True)


def jobs(count: int, now: float, start: float = 0.0, first: int = 10, **changes: object) -> tuple[ProcessSample, ...]:
    found = loops(count, now, start, first)
    return tuple(msgspec.structs.replace(one, program="job", group=5, **changes) for one in found)


def tick(made: BalancerCore, samples: tuple[ProcessSample, ...], now: float, *away: AwaySample) -> list[Command]:
    """A tick, with node 2 reporting no load."""
    made.handle(VectorReceived(2, ((entry(2, round(now * 100)), 0.0),)), now)
    return [one for one in made.handle(Tick(samples, 4 * GB, GB, away), now) if not isinstance(one, SendVector)]


def after_runs(cpu_s: float) -> BalancerCore:
    """A node on which four jobs have shared the CPU, and ended together after `cpu_s` each."""
    made = core(members=(2,), stay=True)
    tick(made, jobs(4, 2 * cpu_s), 2 * cpu_s)
    made.handle(ProcessesEnded((10, 11, 12, 13)), 4 * cpu_s)
    made.settings = msgspec.structs.replace(made.settings, stay=False)
    return made


def with_one_away(born_at: float = 0.0, **report: float) -> tuple[BalancerCore, StartMove]:
    """A node that has sent one of two jobs to node 2 at 10 s."""
    made = core(members=(2,))
    tick(made, jobs(2, 8.0, born_at), 8.0)
    (ask,) = tick(made, jobs(2, 10.0, born_at), 10.0)
    assert isinstance(ask, AskLease)
    (move,) = made.handle(LeaseAnswered(ask.ask.ask_id, 2, True, 0.0), 10.0)
    assert isinstance(move, StartMove)
    made.handle(MoveEnded(move.pid, 2, True, 10e6, **({"frozen_s": 0.1, "cpu_s": 0.1} | report)), 10.0)
    return made, move


@pytest.mark.parametrize(
    ("ended", "left", "used", "remaining"),
    [
        ((0.5, 0.5, 0.5), (), 0.1, 0.4),
        ((0.1, 0.1, 0.1, 900.0), (), 0.0, 0.1),  # one long run does not make the short ones worth a move
        ((0.1, 0.1, 0.1, 900.0), (), 1.0, 899.0),
        ((0.5,), (), 3.0, 3.0),
        ((0.5, 0.5), (0.1, 0.1, 0.1), 0.0, 0.5),  # a run that left early is no short run
        ((0.2, 1.0), (0.6, 0.6), 0.0, 1.0),
    ],
)
def test_the_median_remaining_life(
    ended: tuple[float, ...], left: tuple[float, ...], used: float, remaining: float
) -> None:
    runs = [PastRun(cpu_s, True, 1) for cpu_s in ended] + [PastRun(cpu_s, False, 1) for cpu_s in left]
    assert median_remaining_s(runs, used) == pytest.approx(remaining)


def test_runs_of_the_same_process_group_come_first() -> None:
    history = History()
    history.add("awk", PastRun(0.2, False, 1), 0.0)
    assert history.forecast("awk", 1, 0.0, 0.0) is None
    for _ in range(3):
        history.add("awk", PastRun(10.0, True, 1), 0.0)
    assert history.forecast("awk", 2, 0.0, 0.0) == (10.0, True, 0.0)
    history.add("awk", PastRun(0.05, True, 2), 0.0)
    assert history.forecast("awk", 2, 0.0, 0.0) == (0.05, True, 0.0)
    assert history.forecast("awk", 3, 0.0, 0.0) == (10.0, False, 0.0)
    for number in range(MAX_PROGRAMS):
        history.add(str(number), PastRun(1.0, True, 1), 0.0)
    assert history.forecast("awk", 2, 0.0, 0.0) is None


def test_unlike_runs_are_told_apart_by_their_arguments() -> None:
    history = History()
    for arguments, cpu_s in enumerate((0.125, 0.25, 1.0, 1.5), 1):
        history.add("cc1", PastRun(cpu_s, True, 1), 0.0, arguments)
    assert history.forecast("cc1", 1, 0.0, 0.0, 5) == (0.25, False, 0.0)
    history.add("cc1", PastRun(0.0625, False, 2), 0.0, 4)
    assert history.forecast("cc1", 3, 0.25, 0.0, 4) == (1.25, True, 0.0)
    assert history.forecast("cc1", 3, 0.0, 0.0, 1) == (0.125, True, 0.0)
    assert history.forecast("cc1", 3, 0.5, 0.0, 1) == (0.5, False, 0.0)
    history.add("cc1", PastRun(1.0, False, 2), 0.0, 6)
    assert history.forecast("cc1", 3, 0.0, 0.0, 6) == (2.0, True, 0.0)


@pytest.mark.parametrize(("cpu_s", "moves"), [(0.05, False), (0.5, True)])
def test_a_new_job_moves_at_its_first_sample_if_its_siblings_lived_long_enough(cpu_s: float, moves: bool) -> None:
    made = after_runs(cpu_s)
    commands = tick(made, jobs(4, 3.04, start=3.0, first=20), 3.04)
    assert [type(command) for command in commands] == [AskLease] * moves
    assert f"earlier runs suggest {cpu_s - 0.01:.2f} s more" in made.explain(20, None, 3.04).lines[1]


def test_no_crowd_makes_brief_jobs_move_or_asks_for_more_ticks() -> None:
    made = after_runs(0.05)
    for second in range(3, 9):
        assert tick(made, jobs(32, second + 0.3, start=second, first=100 * second), second + 0.3) == []
        assert not made.wants_tick(0, second + 0.5)
        assert not made.wants_tick(4, second + 0.5)
    assert made.handle(ProcessesEnded((800,)), 8.6) == []


def test_an_unknown_process_must_outlive_the_cost_of_a_move() -> None:
    for cpu_s, kind in ((0.05, Stay), (0.15, MoveTo)):
        crowd = [process(10 + i, cpu_s=cpu_s) for i in range(4)]
        assert isinstance(choose(view(*crowd, peers=(peer(2),)), 1), kind)


def test_a_start_is_worth_a_tick_if_it_must_wait_for_a_cpu() -> None:
    made = core(members=(2,))
    tick(made, (), 1.0)
    assert [made.wants_tick(started, 1.1) for started in (0, 1, 2)] == [False, False, True]


@pytest.mark.parametrize(("peer_load", "wants"), [(0.0, True), (1.0, False)])
def test_a_new_crowd_is_worth_further_ticks_only_while_a_node_is_idle(peer_load: float, wants: bool) -> None:
    made = core(members=(2,))
    made.handle(VectorReceived(2, ((entry(2, 1, load=peer_load), 0.0),)), 0.1)
    made.handle(Tick(jobs(3, 0.1), 4 * GB, GB), 0.1)
    assert made.wants_tick(0, 0.35) == wants


def test_the_next_crowd_is_looked_for_just_after_one_has_ended() -> None:
    made = core(members=(2,))
    assert tick(made, jobs(3, 0.1), 0.1) == []
    made.handle(ProcessesEnded((10, 11, 12)), 0.2)
    tick(made, (), 0.22)
    assert [made.wants_tick(0, now) for now in (0.5, 3.0)] == [True, False]


def test_an_idle_cpu_is_filled_although_the_loads_per_cpu_are_close() -> None:
    crowd = [process(10 + i, remaining_s=20.0, is_sure=True) for i in range(9)]
    for load, kind in ((7.0, MoveTo), (8.0, Stay)):
        assert isinstance(choose(view(*crowd, peers=(peer(2, load, cpus=8.0),), cpus=8.0), 1), kind)


def test_a_cpu_that_falls_idle_is_announced_at_once() -> None:
    made = core(members=(2,), cpus=4.0, stay=True)
    busy = tuple(ProcessSample(10 + i, 1, 1.0, 0.0, 1e6, age_s=1.0, program="job") for i in range(4))
    for now in (1.0, 2.0):
        made.handle(Tick(tuple(msgspec.structs.replace(one, cpu_s=now) for one in busy), 4 * GB, GB), now)
    assert made.handle(ProcessesEnded((13,)), 2.1) == [TickSoon()]
    commands = made.handle(Tick(tuple(msgspec.structs.replace(one, cpu_s=2.12) for one in busy[:3]), 4 * GB, GB), 2.12)
    assert [command.targets for command in commands if isinstance(command, SendVector) and command.is_urgent] == [(2,)]


def test_an_exit_away_frees_its_host_and_its_lease_for_the_next_job() -> None:
    made, move = with_one_away()
    assert made.view(10.1).peers[0].load == pytest.approx(1.0)
    assert made.handle(ProcessesEnded((move.pid,)), 10.5) == [TickSoon()]
    assert made.view(10.5).peers[0].load == pytest.approx(0.0)
    tick(made, jobs(4, 10.6, start=8.6, first=20), 10.6)
    (ask,) = tick(made, jobs(4, 12.0, start=8.6, first=20), 12.0)
    assert isinstance(ask, AskLease)
    assert ask.ask.landed == (move.ask_id,)


def test_a_host_releases_the_leases_of_guests_that_it_never_saw() -> None:
    host = core()
    host.handle(Tick((), 4 * GB, GB), 1.0)
    for ask_id in range(1, MAX_PENDING + 3):
        ask = LeaseAsk(2, ask_id, 1.0, 1e6, 0.0, landed=(ask_id - 1,))
        assert host.handle(LeaseAsked(ask), 1.1) == [AnswerLease(2, ask_id, True, 0.0)]


def test_the_cost_of_a_move_is_its_measured_cpu_time_or_its_standstill_but_not_its_transfer() -> None:
    def cost_s(**report: float) -> float:
        return with_one_away(**report)[0].move_cost.seconds(10e6)

    assert cost_s(frozen_s=0.02, cpu_s=0.03) < cost_s() < min(cost_s(cpu_s=0.5), cost_s(frozen_s=2.0))
    assert cost_s(transfer_s=9.0) == cost_s()
    assert with_one_away(transfer_s=9.0)[0].move_cost.transfer_s(20e6) == pytest.approx(18.0)


def test_moves_of_similar_sizes_do_not_promise_a_small_one_for_nothing() -> None:
    cost = MoveCost()
    for _ in range(10):
        cost = learn(learn(cost, 20e6, 0.09), 40e6, 0.2)
    assert cost.seconds(0) > 0.07


def test_the_io_of_a_program_that_loads_its_libraries_is_soon_forgotten() -> None:
    made = core(members=())
    for now in (1.0, 2.0, 3.0, 4.0, 5.0):
        made.handle(Tick(jobs(4, now, io_calls=1000.0), 4 * GB, GB), now)
    assert made.processes.facts(5.0)[0].io_calls_per_s < 5


def test_a_process_that_would_end_during_its_transfer_stays() -> None:
    crowd = [process(10 + i, remaining_s=4.0, is_sure=True, rss_bytes=GB) for i in range(2)]
    for transfer_s, kind in ((0.0, MoveTo), (9.0, Stay)):
        cost = MoveCost()
        for _ in range(5):
            cost = learn(cost, GB, 0.5, transfer_s)
        assert isinstance(choose(msgspec.structs.replace(view(*crowd, peers=(peer(2),)), move_cost=cost), 1), kind)


@pytest.mark.parametrize(
    ("changes", "moves"),
    [
        ({}, True),
        ({"uncounted_s": 1.0}, False),
        ({"uncounted_s": 1.0, "decay": DecayChoice(CPUJOB)}, True),
        ({"io_bytes": 2 * GB}, False),
    ],
)
def test_a_process_with_much_to_do_at_home_stays(changes: dict[str, object], moves: bool) -> None:
    made = core(members=(2,))
    commands = tick(made, jobs(4, 8.0), 8.0) + tick(made, jobs(4, 10.0, **changes), 10.0)
    assert [type(command) for command in commands] == [AskLease] * moves


def away_for(made: BalancerCore, pid: int, share: float, delay: float, serving: float, *here: ProcessSample) -> str:
    """Report 12 s of a process away. Returns why it was ordered home; empty if it was not."""
    for age_s in (3.0, 6.0, 9.0, 12.0):
        sample = AwaySample(pid, 2, share * age_s, delay * age_s, serving_s=0.1 + serving * age_s)
        commands = tick(made, (*jobs(1, 10 + age_s, first=30), *here), 10 + age_s, sample)
        if orders := [command for command in commands if isinstance(command, BringHome)]:
            assert [order.pid for order in orders] == [pid]
            return orders[0].why
    return ""


@pytest.mark.parametrize(
    ("share", "delay", "serving", "returns"),
    [
        (1.0, 0.0, 0.0, False),
        (0.1, 0.0, 0.0, True),  # it waits for calls
        (0.7, 0.0, 0.6, True),  # home spends nearly as much on relaying as it saves
        (0.6, 0.0, 0.0, False),  # it loses time, but would have to share a CPU at home
        (0.2, 0.8, 0.0, False),  # its host is crowded, which is for the host's balancer to mend
        (0.0, 0.0, 0.0, False),  # it sleeps
        (0.006, 0.0, 0.01, False),  # only its timers run
        (0.006, 0.0, 0.2, True),
    ],
)
def test_a_process_that_runs_slower_away_returns(share: float, delay: float, serving: float, returns: bool) -> None:
    made, move = with_one_away()
    assert bool(away_for(made, move.pid, share, delay, serving, SHIM)) == returns


@pytest.mark.parametrize(("delay", "cause"), [(0.01, "calls served at home"), (0.9, "wait for a processor")])
def test_a_return_names_what_the_process_has_waited_for(delay: float, cause: str) -> None:
    made, move = with_one_away()
    assert cause in away_for(made, move.pid, 0.05, delay, 0.03, SHIM)


@pytest.mark.parametrize(("later_share", "returns"), [(1.0, False), (0.02, True)])
def test_a_slow_start_is_not_held_against_a_process(later_share: float, returns: bool) -> None:
    made, move = with_one_away(born_at=7.5)
    for age_s in range(3, 42, 3):
        sample = AwaySample(move.pid, 2, 0.1 * min(age_s, 9) + later_share * max(0, age_s - 9), serving_s=0.1)
        commands = tick(made, (*jobs(1, 10 + age_s, first=30), SHIM), 10 + age_s, sample)
        if is_ordered := any(isinstance(command, BringHome) for command in commands):
            break
    assert is_ordered == returns
    assert age_s >= 30


@pytest.mark.parametrize(("rss_bytes", "returns"), [(10e6, True), (350e6, False)])
def test_a_large_process_gets_time_to_fetch_its_libraries(rss_bytes: float, returns: bool) -> None:
    made = core(members=(2,))
    tick(made, (large := jobs(1, 10.0, rss_bytes=rss_bytes)), 10.0)
    made.returns.sent(made.processes.tracked[large[0].pid], 2, 0.1, 10.0)
    assert bool(away_for(made, large[0].pid, 0.1, 0.0, 0.0, SHIM)) == returns


@pytest.mark.parametrize(("cost_s", "returns"), [(1.0, True), (8.0, False)])
def test_a_slow_process_returns_once_it_has_lost_what_that_costs(cost_s, returns):
    made, move = with_one_away()
    made.move_cost = MoveCost(cost_s)
    assert bool(away_for(made, move.pid, 0.1, 0.0, 0.0, SHIM)) == returns


def test_a_run_that_ends_away_tells_how_long_its_siblings_live():
    made, move = with_one_away()
    away_for(made, move.pid, 1.0, 0.0, 0.0)
    made.handle(ProcessesEnded((move.pid,)), 22.0)
    assert made.history.forecast("job", 5, 17.0, 22.0).remaining_s == pytest.approx(1.0)


def test_a_process_that_was_stopped_for_a_while_is_left_away() -> None:
    made, move = with_one_away()
    for now, cpu_s in ((13.0, 3.0), (16.0, 3.0), (19.0, 3.0), (22.0, 3.0), (25.0, 6.0)):
        commands = tick(made, (SHIM,), now, AwaySample(move.pid, 2, cpu_s, serving_s=0.1))
        assert not any(isinstance(command, BringHome) for command in commands)


@pytest.mark.parametrize(("children", "returns"), [((50, 51, 52, 53), False), ((50, 50, 50, 50), True)])
def test_a_process_that_has_forked_away_is_judged_only_while_it_keeps_its_children(children, returns):
    """The reports lack the CPU time of the children that have ended."""
    (made, move), commands = with_one_away(), []
    for age_s, child in zip((3.0, 6.0, 9.0, 12.0), children, strict=True):
        sample = AwaySample(move.pid, 2, 0.1 * age_s, serving_s=0.1, has_children=True, descendants=frozenset([child]))
        commands += tick(made, (*jobs(1, 10 + age_s, first=30), SHIM), 10 + age_s, sample)
    assert any(isinstance(command, BringHome) for command in commands) == returns


@pytest.mark.parametrize(
    ("memory_share", "is_held", "returns"), [(0.01, False, True), (1, False, False), (0.01, True, False)]
)
def test_a_return_needs_memory_for_the_present_size(memory_share: float, is_held: bool, returns: bool) -> None:
    made, move = with_one_away()
    commands = []
    for age_s in (1.0, 3.0, 6.0, 9.0, 12.0):
        sample = AwaySample(move.pid, 2, 0.1 * age_s, serving_s=0.1, rss_bytes=memory_share * made.mem_total)
        (large,) = jobs(1, 10 + age_s, first=30)
        large.rss_bytes, large.locked = made.mem_total, True
        commands += tick(made, (large, SHIM), 10 + age_s, sample)
        made.processes.tracked[large.pid].held_until = 100.0 * is_held
    assert any(isinstance(command, BringHome) for command in commands) == returns


def test_a_process_that_waits_while_home_serves_nothing_is_left_away() -> None:
    made, move = with_one_away()
    assert not away_for(made, move.pid, 0.1, 0.0, 0.0)


@pytest.mark.parametrize(("share_at_home", "is_blamed"), [(0.5, True), (0.1, False)])
def test_the_loss_is_remembered_if_the_process_is_faster_at_home(share_at_home: float, is_blamed: bool) -> None:
    made, move = with_one_away()
    assert away_for(made, move.pid, 0.1, 0.0, 0.0, SHIM)
    for now in (30.0, 32.0, 34.0):
        tick(made, (ProcessSample(move.pid, 1, share_at_home * now, 0.0, 1e6),), now)
    commands = tick(made, jobs(4, 50.0, 40.0, 40), 50.0) + tick(made, jobs(4, 52.0, 40.0, 40), 52.0)
    assert bool(commands) != is_blamed
    assert made.history.forecast("job", 5, 0.0, 30.0 + MEASURED_LOSS_S) is None


@pytest.mark.parametrize(("past_s", "used_s", "loss"), [(0.2, 1.0, 4.0), (0.2, 3.0, 0.0), (10, 15, 4.0), (10, 25, 0.0)])
def test_the_calls_of_much_shorter_runs_do_not_count(past_s: float, used_s: float, loss: float) -> None:
    history = History()
    history.add("job", PastRun(past_s, True, 1), 4.0)
    assert history.forecast("job", 2, used_s, 0.0).loss == loss
    history.measured("job", 5.0, 0.0)
    assert history.forecast("job", 2, used_s, 0.0).loss == 5.0


@pytest.mark.parametrize(
    ("program", "after_s", "is_tried"), [("job", 60.0, False), ("other", 60.0, True), ("job", STALLED_S, True)]
)
def test_a_program_avoids_the_node_to_which_its_move_has_stalled(program: str, after_s: float, is_tried: bool) -> None:
    made = core(members=(2,))
    tick(made, jobs(2, 8.0), 8.0)
    (ask,) = tick(made, jobs(2, 10.0), 10.0)
    assert isinstance(ask, AskLease)
    (move,) = made.handle(LeaseAnswered(ask.ask.ask_id, 2, True, 0.0), 10.0)
    assert isinstance(move, StartMove)
    made.handle(MoveEnded(move.pid, 2, False, reason="no progress", has_stalled=True), 10.0)
    commands = []
    for now in (18.0 + after_s, 20.0 + after_s):
        others = tuple(msgspec.structs.replace(one, program=program) for one in jobs(2, now, first=20))
        commands += tick(made, others, now)
    assert any(isinstance(one, AskLease) for one in commands) == is_tried
