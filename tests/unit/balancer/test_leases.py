"""The record of the capacity that a node has reserved for arriving processes."""

import math

import pytest

from balancer.leases import LeaseAsk, LeaseBook

GB = 1e9


def test_leases_lapse() -> None:
    book = LeaseBook()
    ask = LeaseAsk(2, 1, 1.0, 1e6, 5.0, hold_s=5.0)
    assert book.consider(ask, 0.0, load=0.0, mem_free=GB, mem_total=2 * GB, refuses="") == ""
    assert book.reserved_load() == 1.0
    book.expire(5.0)
    assert book.reserved_load() == 0.0


@pytest.mark.parametrize("demand", [math.nan, -1.0, 1e18])
def test_absurd_questions_are_refused(demand: float) -> None:
    ask = LeaseAsk(2, 1, demand, 1e6, 5.0)
    assert LeaseBook().consider(ask, 0.0, load=0.0, mem_free=GB, mem_total=2 * GB, refuses="")
