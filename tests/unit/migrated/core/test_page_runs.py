"""Sets of pages agree with Python's sets, and the rounds keep their budget."""

from hypothesis import given
from hypothesis import strategies as st

from migrated.core import precopy_policy as policy
from migrated.core.page_runs import largest, size_of, union, within, without

pages = st.sets(st.integers(0, 40))


def runs_of(numbers):
    return union((number, 1) for number in numbers)


def numbers_of(runs):
    return [number for start, length in runs for number in range(start, start + length)]


@given(pages, pages)
def test_the_operations_are_those_of_sets(first, second):
    assert numbers_of(union(runs_of(first), runs_of(second))) == sorted(first | second)
    assert numbers_of(without(runs_of(first), runs_of(second))) == sorted(first - second)
    assert numbers_of(within(runs_of(first), runs_of(second))) == sorted(first & second)
    assert size_of(runs_of(first)) == len(first)


def test_the_largest_runs_stay_in_order():
    assert largest([(0, 2), (5, 1), (9, 3)], 2) == [(0, 2), (9, 3)]


@given(st.lists(st.floats(0, 1), min_size=9, max_size=9))
def test_the_rounds_and_the_last_pass_send_less_than_two_and_a_half_times_the_memory(shares):
    memory, sent = 1 << 30, [1 << 30]
    for share in shares:
        if not policy.is_another_round_useful(sent, int(share * memory), 1e8):
            break
        sent.append(int(share * memory))
    assert sum(sent) + memory < 2.5 * memory


def test_a_fast_writer_gets_one_round_and_a_slow_one_converges():
    assert not policy.is_another_round_useful([1000 << 20], 1000 << 20, 1e8)
    assert policy.verdict([1000 << 20], 1000 << 20) == policy.TOO_FAST
    assert policy.is_another_round_useful([1000 << 20], 100 << 20, 1e8)
    assert not policy.is_another_round_useful([1000 << 20, 100 << 20], 1 << 20, 1e8)
    assert policy.verdict([1000 << 20, 100 << 20], 1 << 20) == ""
