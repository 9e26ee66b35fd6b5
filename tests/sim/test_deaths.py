"""Deaths in a simulated cluster of real membership cores."""

import pytest

from balancer.simulate.figures import percentile
from omdiscd.simulate.deaths import LONGEST_S, SHORTEST_S, WATCHED_S, settled, simulate_deaths
from omdiscd.simulate.lan import TICK_S


@pytest.mark.parametrize("loss", [0.0, 0.1])
def test_a_death_is_soon_known_to_all(loss: float) -> None:
    found = simulate_deaths(60, 1, stopped_share=0.0, loss=loss)
    assert (found.unknown, found.false_deaths) == (0, 0)
    assert len(found.known_after_s) == 3 * 57
    assert percentile(found.known_after_s, 0.99) <= 8.0


def test_briefly_stalled_nodes_are_not_declared_dead() -> None:
    found = [simulate_deaths(60, seed, stopped_share=0.1) for seed in range(1, 6)]
    assert [run.false_deaths for run in found] == [0] * 5
    assert all(len(run.known_after_s) > 0.8 * 3 * 57 for run in found)


@pytest.mark.parametrize("nodes", [2, 3, 8])
@pytest.mark.parametrize("lost_s", [0.0, 1.0, 2.0])
def test_four_seconds_of_standstill_are_no_death_whatever_was_lost_before(nodes: int, lost_s: float) -> None:
    """Among a thousand nodes, some have always missed the last heartbeat, and a stalled node's buffer is full."""
    for ticks in range(8):
        lan = settled(nodes, ticks, loss=0.0)
        lan.run(ticks * TICK_S)
        witness, sleeper = lan.hosts[:2]
        heard = witness.core.roster.get(sleeper.core.node)
        assert heard is not None
        heard.heard_at -= lost_s
        sleeper.is_stopped = True
        lan.run(LONGEST_S)
        sleeper.buffered.clear()
        sleeper.is_stopped = False
        lan.run(WATCHED_S)
        assert not any(host.deaths for host in lan.hosts)


def test_a_stalled_node_probes_again_before_it_declares_others_dead() -> None:
    for ticks in range(12, 32):
        lan = settled(8, 1, loss=0.0)
        witness, sleeper = lan.hosts[:2]
        sleeper.is_stopped = True
        lan.run(ticks * TICK_S)
        before = len(witness.deaths)
        sleeper.is_stopped, witness.is_stopped = False, True
        lan.run(SHORTEST_S)
        witness.buffered.clear()
        witness.is_stopped = False
        lan.run(WATCHED_S)
        assert len(witness.deaths) == before


def test_a_node_that_is_late_with_every_tick_notices_a_death_in_the_end() -> None:
    lan = settled(2, 1, loss=0.0)
    slow, victim = lan.hosts
    lan.kill(victim)
    for second in range(1, 60):
        slow.core.tick(lan.now + second, TICK_S)
    assert not slow.present()
