"""What a daemon tells others of its load, and when."""

from balancer.events import LeaseAsked
from balancer.leases import LeaseAsk
from balancer.vector import decode
from omdiscd.balancing.gossip import LoadGossip
from omdiscd.core.effects import Send
from omdiscd.simulate.deaths import settled
from omdiscd.wire.messages import GossipMessage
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


def test_an_urgent_vector_goes_at_once_to_those_named_that_are_members() -> None:
    sender, receiver, _ = (host.core for host in settled(3, 1, loss=0.0).hosts)
    made = core()
    run(made, 2.0, count=0)
    sender.speech.payload = LoadGossip(made, lambda _event, _now: None, lambda: 0)
    (effect,) = sender.gossip_to([receiver.node, 60000], 100.0)
    assert isinstance(effect, Send)
    assert isinstance(effect.message, GossipMessage)
    assert effect.address == receiver.speech.me.addresses[0]
    assert decode(effect.message.payload).sender == made.node
