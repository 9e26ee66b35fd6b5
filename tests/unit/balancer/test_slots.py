"""The choice of a node for a starting program."""

from collections import Counter

from balancer.starts.slots import JOBS_PER_CPU_MAX, NodeSize, Slots


def cluster(hosts: int, cpus: float = 1.0, **sizes: NodeSize) -> Slots:
    slots = Slots()
    equal = [NodeSize(node, cpus, 1.0) for node in range(2, 2 + hosts)]
    slots.offer(NodeSize(1, cpus, 1.0), [*equal, *sizes.values()], 0.0)
    return slots


def start(slots: Slots, jobs: int) -> Counter[int]:
    found: Counter[int] = Counter()
    for _ in range(jobs):
        node = next(iter(slots.better_hosts(0.0)), 1)
        if node == 1:
            slots.home_load += 1
        else:
            slots.count(node, 1, 0.0)
        found[node] += 1
    return found


def test_home_is_filled_first() -> None:
    assert start(cluster(3, cpus=4), 4) == {1: 4}
    assert start(cluster(3, cpus=0.2), 4) == {1: 1, 2: 1, 3: 1, 4: 1}


def test_more_jobs_than_processors_are_spread_evenly() -> None:
    assert start(cluster(1), 4) == {1: 2, 2: 2}
    jobs = start(cluster(7, cpus=0.2), 24)
    assert (jobs[1], {jobs[node] for node in range(2, 9)}) == (2, {3, 4})
    assert start(cluster(1), 100)[2] == JOBS_PER_CPU_MAX


def test_a_host_that_limits_its_guests_gets_one_job_for_each_processor() -> None:
    assert start(cluster(0, lent=NodeSize(2, 2.0, 1.0, limits_cpus=True)), 20) == {1: 18, 2: 2}


def test_a_large_cluster_leaves_home_to_serve_files() -> None:
    slots = cluster(31)
    start(slots, 32)
    slots.home_load = 0
    assert start(slots, 31)[1] == 0


def test_equal_hosts_are_chosen_at_random() -> None:
    slots = cluster(4)
    slots.home_load = 1
    firsts = Counter(slots.better_hosts(0.0)[0] for _ in range(400))
    assert min(firsts[node] for node in range(2, 6)) > 60


def test_speed_and_the_load_of_others_count() -> None:
    slots = cluster(0, fast=NodeSize(2, 1, 3.0), busy=NodeSize(3, 1, 1.0, load=5), slow=NodeSize(4, 1, 0.1))
    assert start(slots, 4) == {1: 1, 2: 3}


def test_gossip_about_our_own_jobs_is_not_counted_twice() -> None:
    slots = cluster(1)
    start(slots, 4)
    for _ in range(2):
        slots.count(2, -1, 1.0)
    slots.offer(slots.home, [NodeSize(2, 1, 1.0, load=2)], 2.0)
    assert slots.has_room_on(2)
    slots.offer(slots.home, [NodeSize(2, 1, 1.0, load=2)], 9.0)
    assert not slots.has_room_on(2)


def test_a_host_that_fails_rests_longer_each_time() -> None:
    slots = cluster(1)
    slots.home_load = 5
    for now in (0.0, 0.1, 1.0):
        slots.failed(2, now)
    assert (slots.better_hosts(1.9), slots.better_hosts(2.0)) == ([], [2])
    assert slots.better_hosts(2.0, allowed={3}) == []


def test_it_says_why_no_host_is_better() -> None:
    slots = Slots()
    assert slots.why_at_home(0.0) == "home had a free processor"
    slots.home_load = 2
    assert slots.why_at_home(0.0) == "no other node accepted programs"
    slots.offer(NodeSize(1, 1, 1), [NodeSize(2, 1, 1, load=5), NodeSize(3, 1, 1, free_bytes=1 << 30)], 0.0)
    assert slots.why_at_home(0.0) == ""
    too_large = "each other node had too little free memory for it, or was too busy or too slow"
    assert slots.why_at_home(0.0, None, 1 << 30) == too_large
    slots.failed(3, 0.0)
    resting = "each other node had just failed to start a program, or was not among those that it may use"
    assert slots.why_at_home(0.0, {3}) == resting
