"""What a daemon tells others of its load, and when."""

from __future__ import annotations

from balancer.events import LeaseAsked
from balancer.leases import LeaseAsk
from omdiscd.balancing.gossip import LoadGossip
from tests.unit.balancer.test_node import core, run


def test_changes_that_affect_decisions_are_announced_at_once() -> None:
    made = core()
    flags = 0
    gossip = LoadGossip(made, lambda _event, _now: None, lambda: flags)
    assert not gossip.has_news()  # there is nothing to tell yet
    run(made, 2.0, count=0)
    assert gossip.has_news()
    gossip.encode_own(2.0)
    run(made, 4.0, count=0, since=3.0)
    assert not gossip.has_news()
    made.handle(LeaseAsked(LeaseAsk(2, 1, 1.0, 0.0, 0.0)), 4.0)
    assert gossip.has_news()
    gossip.encode_own(4.0)
    assert not gossip.has_news()
    flags = 64
    assert gossip.has_news()
