"""Placement reserves on a host what a program's runs have needed."""

from balancer.starts.memory_needs import UNKNOWN_BYTES, MemoryNeeds, RunSize
from balancer.starts.slots import KEPT_FREE_BYTES, NodeSize, Slots

MB = 1 << 20


def after_runs(*peaks_mb):
    needs = MemoryNeeds()
    for pid, peak_mb in enumerate(peaks_mb):
        for size_mb in (1, peak_mb, 1):
            needs.observe({pid: RunSize(("cc1plus", "g++"), size_mb * MB)}, {"g++"})
    needs.observe({}, {"g++"})
    return needs


def test_a_program_counts_as_large_until_some_runs_have_ended():
    assert after_runs(10, 10, 10).need_bytes("g++") == UNKNOWN_BYTES
    assert after_runs(10, 10, 10, 10).need_bytes("g++") == 16 * MB


def test_the_largest_recent_run_counts_for_its_driver():
    assert after_runs(10, 800, 10, 10).need_bytes("g++") == 1008 * MB
    assert after_runs(800, *[10] * 32).need_bytes("g++") == 16 * MB


def test_a_run_counts_before_it_ends():
    needs = after_runs(10, 10, 10, 10)
    needs.observe({9: RunSize(("g++",), 400 * MB)}, {"g++"})
    assert needs.need_bytes("g++") == 512 * MB


def test_jobs_that_have_not_grown_yet_count_against_a_host():
    slots, need = Slots(), 300 * MB
    slots.home_load = 20.0

    def takes_one_more(free_bytes):
        slots.offer(NodeSize(1, 1, 1.0), [NodeSize(2, 8, 1.0, 0.0, KEPT_FREE_BYTES + free_bytes)], 0.0)
        return slots.better_hosts(0.0, None, need) == [2]

    for _ in range(2):
        assert takes_one_more(700 * MB)
        slots.count(2, 1, 0.0)
        slots.reserve(2, need)
    assert not takes_one_more(690 * MB)
    slots.reserve(2, -need)
    assert takes_one_more(400 * MB)
    assert not takes_one_more(299 * MB)
