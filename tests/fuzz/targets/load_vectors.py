"""A load vector and its extension, which a balancer takes in, decides on and passes on."""

from balancer.events import MembersChanged, Tick
from balancer.load_fields import LoadFields, decode_fields, encode_extension, encode_fields, with_extension
from balancer.node import BalancerCore
from balancer.settings import Settings
from balancer.vector import LoadEntry, absurdity, decode, encode, stamp
from omdiscd.balancing.gossip import LoadGossip
from omdiscd.balancing.heard import heard_of
from tests.fuzz.inputs import SEPARATOR

_GB = 1 << 30
_ENTRIES = [
    (
        LoadEntry(node, stamp(1, 1), 1.0, 2.0, 15000, 2.0, 4 * _GB, _GB, fields=encode_fields(LoadFields(True, node))),
        0.5,
    )
    for node in (2, 3, 1)
]
SEEDS = [encode(2, _ENTRIES[:count]) + SEPARATOR + encode_extension(_ENTRIES[:count]) for count in (1, 3)]


def run(data: bytes) -> bool:
    payload, _, extension = data.partition(SEPARATOR)
    core = BalancerCore(1, Settings(speed=15000), 1, 1)
    core.handle(MembersChanged((2, 3)), 0.0)
    core.handle(Tick((), 4 * _GB, _GB), 0.0)
    gossip = LoadGossip(core, core.handle, lambda: 0)
    gossip.absorb(2, payload, 1.0, extension)
    if gossip.refused or not payload:
        return False
    for entry, _ in with_extension(decode(payload).entries, extension):
        decode_fields(entry.fields)
        if not absurdity(entry):
            heard_of(entry, 0.0)
    core.handle(Tick((), 4 * _GB, _GB), 2.0)
    decode(gossip.encode_vector(2.0))
    return True
