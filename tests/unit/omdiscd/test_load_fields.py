"""The named fields of load entries."""

import msgspec
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from balancer.events import MembersChanged, SettingsChanged, Tick
from balancer.gossip import FORGET_S
from balancer.load_fields import MAX_EXTENSION_BYTES, MAX_FIELDS_BYTES, LoadFields, encode_fields
from balancer.node import BalancerCore
from balancer.settings import Settings
from balancer.vector import LoadEntry, decode, stamp
from omdiscd.balancing.gossip import LoadGossip
from omdiscd.simulate.deaths import settled
from omdiscd.wire.header import MESSAGE_LIMIT_BYTES
from omdiscd.wire.messages import EXTENSION_LIMIT_BYTES, GossipMessage, Pulse, decode_message, encode_message

GB = 1 << 30
STARTS = encode_fields(LoadFields(starts_programs=True))


class GossipingNode:
    """The load gossip of one node, whose speed is 1000 times its number."""

    def __init__(self, number: int, starts_programs: bool = False) -> None:
        self.core = BalancerCore(number, Settings(speed=1000 * number, starts_programs=starts_programs), number, 1)
        self.core.handle(MembersChanged(tuple({1, 2, 3, 4} - {number})), 0.0)
        self.core.handle(Tick((), 4 * GB, GB), 0.0)
        self.gossip = LoadGossip(self.core, self.core.handle, lambda: 0)

    def pulse(self) -> bytes:
        return encode_message(Pulse(1, 1, self.gossip.encode_own(1.0), self.gossip.extension()))

    def vector(self) -> bytes:
        payload = self.gossip.encode_vector(1.0)
        return encode_message(GossipMessage(65535, True, 1 << 48, 1 << 48, payload, self.gossip.extension()))

    def take(self, data: bytes) -> None:
        message = decode_message(data)
        assert isinstance(message, Pulse | GossipMessage)
        self.gossip.absorb(2, message.payload, 1.0, message.extension)

    def learn(self, node: int, fields: bytes, mark: int = stamp(1, 1), now: float = 1.0) -> None:
        self.core.gossip.merge([(LoadEntry(node, mark, 0.0, 0.0, 1000, 1.0, GB, GB, fields=fields), 0.0)], now)

    def starters(self, now: float = 1.0) -> dict[int, bool | None]:
        return {peer.node: peer.starts_programs for peer in self.core.view(now).peers}


def test_membership_carries_the_fields() -> None:
    lan = settled(2, 1, loss=0.0)
    first, second = GossipingNode(1, True), GossipingNode(2)
    for host, node in zip(lan.hosts, (first, second), strict=True):
        host.core.speech.payload = node.gossip
    lan.run(3.0)
    assert (first.starters(lan.now), second.starters(lan.now)) == ({2: False}, {1: True})


def test_a_changed_field_is_news() -> None:
    first, second = GossipingNode(1), GossipingNode(2)
    second.take(first.pulse())
    first.core.handle(SettingsChanged(Settings(speed=1000, starts_programs=True)), 1.0)
    first.core.handle(Tick((), 4 * GB, GB), 1.0)
    assert first.gossip.has_news()
    second.take(first.pulse())
    assert second.starters() == {1: True}


def test_fields_of_a_later_release_are_passed_on() -> None:
    later = msgspec.msgpack.encode({"gpus": [1, 2], "starts_programs": True})
    second, third = GossipingNode(2), GossipingNode(3)
    second.learn(1, later)
    second.learn(4, b"")
    third.take(second.vector())
    assert third.core.gossip.table[1][0].fields == later
    assert third.starters() == {1: True, 2: False, 4: None}


def test_remembered_fields_are_not_forwarded_and_end_with_time_or_a_restart() -> None:
    second, third = GossipingNode(2), GossipingNode(3)
    second.learn(1, STARTS)
    second.learn(1, b"", stamp(1, 2))
    third.take(second.vector())
    assert (second.starters()[1], third.starters()[1]) == (True, None)
    assert second.starters(2.0 + FORGET_S)[1] is None
    second.learn(1, b"", stamp(2, 1))
    assert second.starters()[1] is None


@pytest.mark.parametrize(("size", "entries"), [(0, 32), (1, 26), (40, 26), (MAX_FIELDS_BYTES, 26)])
def test_a_full_vector_fits_a_datagram(size: int, entries: int) -> None:
    """With `size`, every node has fields of its own."""
    second, third = GossipingNode(2, True), GossipingNode(3)
    for node in range(10, 100):
        second.learn(node, bytes([node]) * size or STARTS)
    data = second.vector()
    assert len(data) <= MESSAGE_LIMIT_BYTES
    assert MAX_EXTENSION_BYTES <= EXTENSION_LIMIT_BYTES
    assert len(decode(decode_message(data).payload).entries) >= entries
    third.take(data)
    assert third.starters() == {2: True}


@given(st.binary(max_size=40))
@example(msgspec.msgpack.encode({"starts_programs": "yes"}))
@example(b"\x81\xa1\xff\x01")
def test_malformed_fields_do_not_cost_the_load(junk: bytes) -> None:
    for extension in (junk, msgspec.msgpack.encode([(1, junk)])):
        second = GossipingNode(2)
        second.gossip.absorb(1, GossipingNode(1).gossip.encode_own(1.0), 1.0, extension)
        assert second.starters() == {1: None}
