"""Datagrams: as a stranger's bytes, and as the messages of a member, to which two nodes then react."""

from migrated.core.compatibility import PROTOCOL, Profile, decode_profile, encode_profile, obstacle
from migrated.core.processor import Processor
from omdiscd.core.strangers import DatagramSource
from omdiscd.simulate.lan import PORT, VirtualLan
from omdiscd.wire.header import MESSAGE_LIMIT_BYTES, DatagramHeader
from omdiscd.wire.messages import Announce, MembershipMessage, Suspect, decode_message, encode_message
from omdiscd.wire.seal import Opened, Opener, Sealer
from tests.fuzz.inputs import SEPARATOR, examples

_KEY = bytes(32)
_PROFILE = Profile(PROTOCOL, (4, 2), Processor("ff", ((2, 576, 256),)))


def _two_nodes() -> VirtualLan:
    lan = VirtualLan()
    lan.start("10.0.0.1")
    lan.start("10.0.0.2")
    lan.run(0.01)
    return lan


def _seeds() -> list[bytes]:
    lan = _two_nodes()
    lan.run(2.0)
    receiver, sender = lan.hosts
    messages = [
        *examples(MembershipMessage),
        Announce((sender.address,), PORT, 4660, "host", "0.2.0", 1, 1, False, encode_profile(_PROFILE)),
        Suspect(1, receiver.boot_id, 1),
    ]
    return [*map(encode_message, messages), *dict.fromkeys(data for _, data, _, _ in lan.log)]


SEEDS = _seeds()
_SEALED = Sealer(_KEY, "", 2, bytes(16)).seal(SEEDS[0])
_OPENER = Opener(_KEY, "")


def run(data: bytes) -> bool:
    forged = _SEALED[:8] + data  # with the cluster's key id, which is no secret
    assert forged == _SEALED or not isinstance(_OPENER.open(forged, 0.0), Opened)
    parts = [part for part in data.split(SEPARATOR) if len(part) <= MESSAGE_LIMIT_BYTES and decode_message(part)]
    if not parts:
        return False
    lan = _two_nodes()
    receiver, sender = lan.hosts
    for part in parts:
        sender.counter += 1
        header = DatagramHeader(0, sender.core.node, sender.boot_id, sender.counter)
        lan.deliver(receiver, header, part, DatagramSource(sender.address, PORT))
        if isinstance(message := decode_message(part), Announce):
            obstacle(1, _PROFILE, 2, decode_profile(message.profile))
    lan.run(0.3)  # fails if a node now sends what the other cannot decode
    assert all(len(sent) <= MESSAGE_LIMIT_BYTES for _, sent, _, _ in lan.log)
    return True
