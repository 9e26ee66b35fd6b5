"""The membership messages between daemons, encoded as tagged msgpack arrays.

Every field is bounded. A message for one node carries that node's number in `to`, so it cannot be replayed to a third
node. Decoding never raises; invalid input gives None.
"""

from typing import Annotated

import msgspec
from msgspec import Meta

ADDRESSES_MAX = 6
"""Addresses of one node, as many as openMosix's discovery takes interfaces."""
DIGEST_MAX = 27
"""The most members in one digest: as many as always fit in a datagram."""

PAYLOAD_LIMIT_BYTES = 1300
"""The most bytes of load data in a pulse or a gossip message."""
EXTENSION_LIMIT_BYTES = 256
EXTENDED_LIMIT_BYTES = 1320
"""The most bytes of a payload and its extension together that always fit in a datagram."""
PROFILE_LIMIT_BYTES = 1000
NODE_ID_BYTES = 32
INCARNATION_MAX = 1 << 48

NodeNumber = Annotated[int, Meta(ge=1, le=65535)]
Port = Annotated[int, Meta(ge=1, le=65535)]
Ipv4 = Annotated[int, Meta(ge=1, le=0xFFFFFFFE)]
BootId = Annotated[bytes, Meta(min_length=16, max_length=16)]
Nonce = Annotated[bytes, Meta(min_length=16, max_length=16)]
Milliseconds = Annotated[int, Meta(ge=0, le=1 << 48)]
Incarnation = Annotated[int, Meta(ge=0, le=INCARNATION_MAX)]
Payload = Annotated[bytes, Meta(max_length=PAYLOAD_LIMIT_BYTES)]
PayloadExtension = Annotated[bytes, Meta(max_length=EXTENSION_LIMIT_BYTES)]
Name = Annotated[str, Meta(max_length=63, pattern=r"^[a-z0-9-]*$")]
ReleaseName = Annotated[str, Meta(max_length=24, pattern=r"^[A-Za-z0-9.+-]*$")]


class Announce(msgspec.Struct, array_like=True, tag=1, frozen=True):
    """Announces a node. `active_ms` is how long it has held its node number; 0 while it is still claiming it.

    `profile`: what the sender's processes need of a host (`migrated.core.compatibility`).
    `node_id`: the public half of its node key.
    """

    addresses: Annotated[tuple[Ipv4, ...], Meta(min_length=1, max_length=ADDRESSES_MAX)]
    gossip_port: Port
    peer_port: Port
    name: Name
    version: ReleaseName
    incarnation: Incarnation
    active_ms: Milliseconds
    is_joining: bool = False
    profile: Annotated[bytes, Meta(max_length=PROFILE_LIMIT_BYTES)] = b""
    node_id: Annotated[bytes, Meta(max_length=NODE_ID_BYTES)] = b""


class Leave(msgspec.Struct, array_like=True, tag=2, frozen=True):
    """The sender is leaving and will not return with this boot id."""

    incarnation: Incarnation


class Pulse(msgspec.Struct, array_like=True, tag=3, frozen=True):
    """A heartbeat. `payload` carries the sender's load entry, `extension` its named fields."""

    incarnation: Incarnation
    active_ms: Milliseconds
    payload: Payload
    extension: PayloadExtension = b""


class Challenge(msgspec.Struct, array_like=True, tag=4, frozen=True):
    """Asks a sender with an unknown boot id to echo `nonce`, which proves that its datagram was no replay."""

    to: NodeNumber
    nonce: Nonce


class Answer(msgspec.Struct, array_like=True, tag=5, frozen=True):
    """The answer to a `Challenge`, with the sender's announcement."""

    to: NodeNumber
    nonce: Nonce
    announce: Announce


class Ping(msgspec.Struct, array_like=True, tag=6, frozen=True):
    """A liveness probe. `asker` is the node that started it; in an indirect probe that is not the sender."""

    to: NodeNumber
    asker: NodeNumber
    sequence: Milliseconds


class Ack(msgspec.Struct, array_like=True, tag=7, frozen=True):
    """The answer to a `Ping`: `node` is alive with `boot_id`. Sent by that node, or relayed by a helper."""

    to: NodeNumber
    asker: NodeNumber
    node: NodeNumber
    boot_id: BootId
    sequence: Milliseconds


class PingRequest(msgspec.Struct, array_like=True, tag=8, frozen=True):
    """Asks the recipient to ping `target` on the sender's behalf (SWIM's indirect probe)."""

    to: NodeNumber
    target: NodeNumber
    sequence: Milliseconds


class Suspect(msgspec.Struct, array_like=True, tag=9, frozen=True):
    """The sender suspects `node`, which can refute that by announcing a higher incarnation."""

    node: NodeNumber
    boot_id: BootId
    incarnation: Incarnation


class DigestEntry(msgspec.Struct, array_like=True, frozen=True):
    """One member in a digest. `age_ms` is the time since any node last heard from it."""

    node: NodeNumber
    boot_id: BootId
    address: Ipv4
    gossip_port: Port
    incarnation: Incarnation
    age_ms: Milliseconds


class GossipMessage(msgspec.Struct, array_like=True, tag=10, frozen=True):
    """The sender's load vector. With `wants_answer` the recipient replies with its own (push-pull)."""

    to: NodeNumber
    wants_answer: bool
    incarnation: Incarnation
    active_ms: Milliseconds
    payload: Payload
    extension: PayloadExtension = b""


class Conflict(msgspec.Struct, array_like=True, tag=11, frozen=True):
    """Tells the daemon with `boot_id` that it uses the sender's node number."""

    to: NodeNumber
    boot_id: BootId
    announce: Announce


class Digest(msgspec.Struct, array_like=True, tag=12, frozen=True):
    """The members the sender knows. With `wants_answer` the recipient replies with its own digest (push-pull)."""

    to: NodeNumber
    wants_answer: bool
    entries: Annotated[tuple[DigestEntry, ...], Meta(max_length=DIGEST_MAX)]


type MembershipMessage = (
    Announce
    | Leave
    | Pulse
    | Challenge
    | Answer
    | Ping
    | Ack
    | PingRequest
    | Suspect
    | GossipMessage
    | Conflict
    | Digest
)

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(MembershipMessage).decode


def encode_message(message: MembershipMessage) -> bytes:
    """Return the bytes of `message`."""
    return _encode(message)


def decode_message(data: bytes) -> MembershipMessage | None:
    """Decode a message; None if the bytes are malformed or exceed a bound."""
    try:
        message: MembershipMessage = _decode(data)
    except msgspec.MsgspecError, ValueError, RecursionError, OverflowError:
        return None
    return message
