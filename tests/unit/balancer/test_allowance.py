"""The limits for guests: what the node announces, whom it admits, and which guests must leave."""

import pytest

from balancer.allowance import EXCESS_S, Allowance, ExcessWatch, GuestUsage, Room
from balancer.events import LeaseAsked, Tick
from balancer.leases import LeaseAsk
from balancer.load_fields import decode_fields
from balancer.node import BalancerCore
from balancer.settings import Settings

GB = 1e9
LIMITS = Allowance(cpus=2, bytes=4 * GB)


@pytest.mark.parametrize(
    ("load", "free", "guests", "offered"),
    [
        (0, 30, GuestUsage(0, 0), Room(2, 0, 4 * GB, 4 * GB)),
        (6, 30, GuestUsage(0, 0), Room(2, 0, 4 * GB, 4 * GB)),
        (7, 30, GuestUsage(0, 0), Room(2, 1, 4 * GB, 4 * GB)),
        (3, 30, GuestUsage(2, 3 * GB), Room(2, 2, 4 * GB, 1 * GB)),
        (9, 1, GuestUsage(1, 1 * GB), Room(2, 3, 4 * GB, 1 * GB)),
    ],
)
def test_the_owner_fills_the_rest_of_the_machine_first(load, free, guests, offered):
    assert LIMITS.offer(Room(8, load, 32 * GB, free * GB), guests) == offered


def limited_node(guests):
    core = BalancerCore(1, Settings(cpus=8, allowance=LIMITS), seed=1, incarnation=1)
    core.handle(Tick((), 32 * GB, 2 * GB, other_load=guests.cpus, guests=guests), 1.0)
    return core


def test_the_node_announces_the_size_of_its_limits():
    entry = limited_node(GuestUsage(1, 1 * GB)).gossip.entry
    assert (entry.cpus, entry.load, entry.mem_total, entry.mem_free) == (2, 1, 4 * GB, 3 * GB)
    assert decode_fields(entry.fields).limits_cpus


@pytest.mark.parametrize(
    ("demand", "size", "home", "reason"),
    [(1, 1, 2, ""), (2, 1, 2, "guest_cpus"), (1, 3.5, 2, "guest_memory_mib"), (4, 8, 1, "")],
)
def test_only_its_own_processes_may_come_beyond_the_limits(demand, size, home, reason):
    ask = LeaseAsk(2, 1, demand, size * GB, load_seen=1.0, home=home)
    (answer,) = limited_node(GuestUsage(1, 1 * GB)).handle(LeaseAsked(ask), 1.5)
    assert answer.granted == (not reason)
    assert reason in answer.reason


def test_the_largest_guest_leaves_at_once_and_the_busiest_after_a_while():
    watch, guests = ExcessWatch(LIMITS), {10: GuestUsage(0, 3 * GB), 11: GuestUsage(1, 2 * GB), 12: GuestUsage(4, 0)}
    assert watch.leaving(guests, 0.0) == [10]
    assert watch.leaving(guests, EXCESS_S) == [10, 12]
    assert watch.leaving({11: guests[11]}, EXCESS_S + 1) == []
    assert watch.leaving({12: guests[12]}, EXCESS_S + 2) == []
