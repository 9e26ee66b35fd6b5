"""What the two shims say about the body's network."""

from __future__ import annotations

import msgspec

from migrated.core.addresses import BoundSocket, UnacceptedCall
from migrated.core.ip_packets import Address


class Bound(msgspec.Struct, tag="Bound", tag_field="t"):
    """All places where the body listens now."""

    sockets: list[BoundSocket]


class Frame(msgspec.Struct, tag="Frame", tag_field="t"):
    """A packet of the body's network, either way (`migrated.core.ip_packets`)."""

    data: bytes


class NotAccepted(msgspec.Struct, tag="NotAccepted", tag_field="t"):
    """A call that the body, which is about to go on elsewhere, has not accepted."""

    call: UnacceptedCall


class InputThere(msgspec.Struct, tag="InputThere", tag_field="t"):
    """Home: there is something for a connection (TCP), or a call for a server (`remote` has port 0), that processes at
    home have as well.  It is not taken before it is wanted.
    """

    local: Address
    remote: Address


class InputAsked(msgspec.Struct, tag="InputAsked", tag_field="t"):
    """The guest: somebody waits for so many bytes of it, or for a call."""

    local: Address
    remote: Address
    count: int


class PortAsked(msgspec.Struct, tag="PortAsked", tag_field="t"):
    """The guest: which port is free at home, for TCP (6) or UDP (17)?  `number`: made up by the guest."""

    number: int
    protocol: int
    is_6: bool


class PortTried(msgspec.Struct, tag="PortTried", tag_field="t"):
    """The guest: has another program this address?  `options`: those of `user.SHARING` that the body's socket has."""

    number: int
    protocol: int
    address: tuple[str, int]
    options: list[tuple[int, int]]


class PortFound(msgspec.Struct, tag="PortFound", tag_field="t"):
    """Home, to either: this one is free; 0 when it has none."""

    number: int
    port: int


NetworkMessage = Bound | Frame | NotAccepted | InputThere | InputAsked | PortAsked | PortTried | PortFound
