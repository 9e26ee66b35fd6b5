"""What the probes say of a link, when they are repeated, and what a move to each host is taken to cost."""

import pytest

from balancer.host_costs import HostCosts
from balancer.links import CONFIRM_S, LAN, RENEW_S, LinkBook, LinkProbe, LinkSpeed
from balancer.migration_cost import HALF_LIFE_S, MoveCost

GIGABIT, STALLED, WIFI = LinkSpeed(0.0002, 118e6), LinkSpeed(0.0002, 1e6), LinkSpeed(0.01, 2e6)


def probed(book: LinkBook, links: dict[int, LinkSpeed], seconds: range, *, has_work: bool) -> list[int]:
    """The nodes that are probed in so many ticks."""
    nodes = []
    for now in seconds:
        if node := book.next_to_probe(links, now, has_work=has_work):
            book.note(node, LinkProbe(links[node]))
            nodes.append(node)
    return nodes


def test_a_gigabit_link_adds_nothing() -> None:
    assert (LAN.slowness, GIGABIT.slowness, GIGABIT.added_s(1000, 1e9)) == (1.0, 1.0, 0.0)
    assert WIFI.is_slow
    assert WIFI.added_s(100, 2e6) == pytest.approx(0.97 + 0.975)


def test_an_idle_node_measures_each_link_until_it_is_known() -> None:
    book = LinkBook()
    assert probed(book, {2: GIGABIT, 3: WIFI}, range(1000), has_work=False) == [2, *[3] * 6]
    assert (book.of(2), book.of(3), book.of(4)) == (GIGABIT, WIFI, LAN)


def test_the_probes_of_an_idle_cluster_do_not_grow_with_its_size() -> None:
    assert 100 * len(probed(LinkBook(), dict.fromkeys(range(100), GIGABIT), range(100), has_work=False)) <= 4 * 100


def test_a_stalled_probe_does_not_make_a_link_slow() -> None:
    book = LinkBook()
    for speed in (STALLED, STALLED, GIGABIT, STALLED, STALLED):
        book.note(2, LinkProbe(speed, is_clean=speed is GIGABIT))
        assert book.of(2).slowness == 1.0


def test_one_burst_does_not_make_a_link_faster() -> None:
    book = LinkBook()
    for rate in (12e6, 30e6, 11e6, 12e6, 1e6, 12e6):
        book.note(2, LinkProbe(LinkSpeed(0.0002, rate)))
    assert book.of(2).bytes_per_s == 12e6


def test_a_busy_node_notices_that_a_link_has_changed() -> None:
    book = LinkBook()
    probed(book, {2: GIGABIT}, range(1), has_work=True)
    probed(book, {2: WIFI}, range(1, slow_at := int(RENEW_S + 6 * CONFIRM_S)), has_work=True)
    assert book.of(2) == WIFI
    probed(book, {2: GIGABIT}, range(slow_at, slow_at + int(RENEW_S)), has_work=True)
    assert book.of(2) == GIGABIT


def test_a_peer_that_does_not_answer_is_asked_once_a_minute() -> None:
    book = LinkBook()
    assert sum(book.next_to_probe([2], now, has_work=True) == 2 for now in range(int(3 * RENEW_S))) == 3


@pytest.fixture
def links() -> LinkBook:
    book = LinkBook()
    probed(book, {2: GIGABIT, 3: WIFI, 4: GIGABIT}, range(20), has_work=False)
    return book


def test_a_move_over_a_slow_link_is_dear_from_the_first_and_counts_only_there(links: LinkBook) -> None:
    costs = HostCosts(links)
    assert costs.of(3).seconds(20e6) == pytest.approx(11.07)
    costs.learn(3, 20e6, 30.0, 0.0, 1.0)
    assert costs.of(3).seconds(20e6) > 15
    assert costs.of(2) == costs.common == MoveCost()


def test_each_host_has_its_own_cost(links: LinkBook) -> None:
    costs = HostCosts(links)
    for _ in range(5):
        costs.learn(2, 20e6, 0.1, 0.0, 1.0)
        costs.learn(4, 20e6, 2.0, 0.0, 1.0)
    assert [costs.of(node).seconds(20e6) for node in (2, 4)] == pytest.approx([0.1, 2.0], rel=0.1)


def test_a_high_cost_fades_for_good_and_a_low_one_stays(links: LinkBook) -> None:
    costs, assumed_s = HostCosts(links), MoveCost().seconds(20e6)
    for _ in range(20):
        costs.learn(2, 20e6, 0.1, 0.0, 1.0)
        costs.learn(4, 20e6, 5.0, 9.0, 1.0)
    cheap = costs.of(2)
    costs.fade(10 * HALF_LIFE_S)
    assert costs.of(2) == cheap
    costs.learn(4, 20e6, assumed_s, 0.0, 1.0)
    for cost in (costs.of(4), costs.common):
        assert max(cost.seconds(20e6), cost.mean_s, cost.transfer_s(20e6)) < 1.1 * assumed_s


def test_what_was_learned_over_another_link_is_dropped(links: LinkBook) -> None:
    costs = HostCosts(links)
    costs.learn(3, 20e6, 30.0, 0.0, 1.0)
    links.note(3, LinkProbe(GIGABIT))
    assert costs.own(3) is None
