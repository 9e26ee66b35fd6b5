"""When a caught program starts, and where."""

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from balancer.starts.admission import COUNTED_S, HOME, STARTS_MAX, STARTS_PER_HOST_MAX, Admission, StartTicket
from balancer.starts.slots import NodeSize, Slots

LINK_WAIT_S = 0.35


class Home:
    """A node of one processor that is busy with one job, and idle hosts."""

    def __init__(self, hosts: int, *, is_linked: bool = True, job_s: float | None = 0.4) -> None:
        """`job_s`: the CPU time of an earlier job of each build."""
        self.slots = Slots()
        self.admission = Admission(self.slots)
        for build in ("make", "large", "small") if job_s else ():
            self.admission.note_cpu_time(StartTicket(build=build), job_s)
        self.hosts = range(2, 2 + hosts)
        self.linked, self.asked = set(self.hosts if is_linked else ()), set()
        self.can_link = True
        self.slots.home_load = 1
        self.gossip(0.0)

    def gossip(self, now: float, load: float = 0.0) -> None:
        self.admission.offer(NodeSize(1, 1, 1), [NodeSize(node, 1, 1, load) for node in self.hosts], now)

    def open_nodes(self) -> set[int]:
        return self.linked

    def open_some(self, nodes: list[int], now: float) -> bool:
        self.asked.update(nodes)
        return self.can_link

    def add(self, count: int, **fields) -> list[StartTicket]:
        tickets = [StartTicket(**fields) for _ in range(count)]
        for ticket in tickets:
            self.admission.add(ticket, self)
        return tickets

    def admit(self, now: float = 0.0, *, commits: bool = True) -> list[StartTicket]:
        admitted = []
        for ticket in self.admission.admit(now, LINK_WAIT_S):
            admitted.append(ticket)
            if ticket.node == HOME:
                self.slots.home_load += 1
            elif commits:
                self.admission.started(ticket)
        return admitted


def nodes_of(tickets: list[StartTicket]) -> list[int]:
    return sorted(ticket.node for ticket in tickets)


def test_compilers_beyond_the_cluster_start_in_order_as_others_end() -> None:
    home = Home(1)
    tickets = home.add(20, build="make")
    first = home.admit()
    assert (first, nodes_of(first)) == (tickets[:3], [HOME, 2, 2])
    home.admission.withdraw(tickets[3])
    home.admission.end(tickets[0], 1.0)
    assert home.admit(1.0) == [tickets[4]]


def test_a_compiler_has_a_processor_to_itself_until_the_jobs_prove_short() -> None:
    home = Home(2, job_s=None)
    home.slots.home_load = 0.97
    tickets = home.add(20, build="make")
    assert nodes_of(home.admit()) == [2, 3]
    for cpu_s in (5.0, 0.1):  # a single short job among long jobs changes nothing
        home.admission.note_cpu_time(tickets[0], cpu_s)
        assert home.admit() == []
    for _ in range(3):
        home.admission.note_cpu_time(tickets[0], 0.1)
    assert nodes_of(home.admit()) == [HOME, 2, 3]


def test_a_long_compiler_keeps_its_processor_when_the_gossip_takes_over_its_count() -> None:
    home = Home(2, job_s=5.0)
    home.add(20, build="make")
    _long, short = home.admit()
    home.admission.end(short, 5.0)
    assert nodes_of(home.admit(5.0)) == [short.node]
    home.gossip(COUNTED_S - 1, load=1.0)
    home.gossip(COUNTED_S + 1, load=0.97)
    assert home.admit(COUNTED_S + 1) == []


def order_of_starts(sizes: list[int], width: int) -> list[int]:
    """The positions in `sizes` of a build that keeps `width` jobs waiting, in a full cluster."""
    home = Home(1)
    away = home.add(3, build="make")[0]
    home.admit()
    tickets: list[StartTicket] = []
    order: list[int] = []
    while len(order) < len(sizes):
        for size in sizes[len(tickets) : len(order) + width]:
            tickets += home.add(1, build="make", source_bytes=size)
        home.admission.end(away, 0.0)
        (away,) = home.admit()
        order.append(tickets.index(away))
    return order


def test_the_largest_source_starts_first_and_equal_ones_in_order() -> None:
    assert order_of_starts([10, 0, 30, 10, 20, 0], 6) == [2, 4, 0, 3, 1, 5]


@given(st.lists(st.integers(0, 9), max_size=40), st.integers(1, 8))
def test_no_compiler_loses_more_places_than_the_queue_is_long(sizes: list[int], width: int) -> None:
    assert all(start <= place + width for start, place in enumerate(order_of_starts(sizes, width)))


def test_a_small_source_starts_although_larger_ones_keep_coming() -> None:
    assert order_of_starts([1, *[9] * 20], 4).index(0) == 4


def test_a_new_large_source_does_not_prolong_the_wait_for_a_link() -> None:
    home = Home(1, is_linked=False)
    home.add(1, build="make")
    large = home.add(1, build="make", since=LINK_WAIT_S, source_bytes=9)
    assert home.admit(LINK_WAIT_S) == large


def test_other_programs_are_not_queued() -> None:
    home = Home(1)
    assert home.add(20) == home.admit(commits=False)


def test_a_build_does_not_wait_for_the_queue_of_another() -> None:
    home = Home(2)
    large = home.add(20, build="large")
    home.admit()
    small = home.add(2, build="small")
    assert home.admit() == small[:1]
    for ticket in large[:5]:
        home.admission.end(ticket, 1.0)
    assert home.admit(1.0)[:2] == [large[5], small[1]]


def test_compilers_that_sleep_let_the_queue_go_on_and_busy_ones_do_not() -> None:
    for load, expected in ((0.0, [2, 2]), (2.0, [HOME])):
        home = Home(1)
        home.add(3, build="make")
        home.admit()
        home.add(len(expected), build="make")
        assert home.admit(COUNTED_S) == []
        home.gossip(COUNTED_S + 1, load)
        home.gossip(COUNTED_S + 6, load)
        assert nodes_of(home.admit(COUNTED_S + 6)) == expected


def test_the_starts_under_way_are_limited() -> None:
    for hosts, limit in ((20, STARTS_MAX), (2, 2 * STARTS_PER_HOST_MAX)):
        home = Home(hosts)
        home.admission.offer(NodeSize(1, 1, 1), [NodeSize(node, 2, 1) for node in home.hosts], 0.0)
        home.add(50, build="make")
        starting = [ticket for ticket in home.admit(commits=False) if ticket.node != HOME]
        assert len(starting) == limit
        home.admission.started(starting[0])
        assert [ticket.node != HOME for ticket in home.admit(commits=False)].count(True) == 1


def wide_home(hosts: int, cpus: int) -> Home:
    home = Home(hosts)
    home.admission.offer(NodeSize(1, cpus, 1), [NodeSize(node, cpus, 1) for node in home.hosts], 0.0)
    return home


def test_a_build_fills_sixteen_nodes_of_32_processors() -> None:
    home = wide_home(15, 32)
    home.add(512, build="make")
    by_node = Counter(ticket.node for ticket in home.admit())
    assert by_node.total() == 512
    assert all(by_node[node] >= 32 for node in home.hosts)


def test_a_wide_home_has_more_starts_under_way_and_the_rest_of_a_burst_waits() -> None:
    home = wide_home(30, 16)
    home.add(400, build="make")
    admitted = home.admit(commits=False)
    assert len([ticket for ticket in admitted if ticket.node != HOME]) == 4 * STARTS_MAX
    assert nodes_of(admitted).count(HOME) <= 16


def test_a_host_that_fails_does_not_send_the_queue_home() -> None:
    home = Home(1)
    home.add(50, build="make")
    home.admit()
    home.slots.failed(2, 0.0)
    assert home.admit() == []


def test_the_jobs_of_one_parent_give_up_on_a_link_one_by_one() -> None:
    for fields, at_once in (({"build": "make"}, 1), ({"parent": 7}, 1), ({}, 5)):
        home = Home(1, is_linked=False)
        home.add(5, **fields)
        assert (home.admit(), home.asked) == ([], {2})
        assert [ticket.had_no_link for ticket in home.admit(LINK_WAIT_S)] == [True] * at_once


def test_nothing_waits_for_a_link_that_cannot_be_opened() -> None:
    home = Home(1, is_linked=False)
    home.can_link = False
    home.add(20, build="make")
    assert nodes_of(home.admit()) == [HOME] * 20
