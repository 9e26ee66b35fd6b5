"""What the two shims say about the body's network."""

from __future__ import annotations

from migrated.core.addresses import Addresses, BoundSocket, UnacceptedConnection
from migrated.core.ip_packets import Address
from migrated.probe.socket_state import OpenSocket
from migrated.resources.inet.socket_states import SocketState
from migrated.wire.messages import Captured, Delivery, Dumped, Message, Prepare, Section


class Bound(Message, tag="Bound"):
    """All places where the body listens now."""

    sockets: list[BoundSocket]


class Frame(Message, tag="Frame"):
    """A packet of the body's network, either way (`migrated.core.ip_packets`)."""

    delivery = Delivery.PACKET
    is_observable = True
    data: bytes


class NotAccepted(Message, tag="NotAccepted"):
    """A call that the body, which is about to go on elsewhere, has not accepted."""

    is_effect = False
    call: UnacceptedConnection


class InputThere(Message, tag="InputThere"):
    """Home: there is something for a connection (TCP), or a call for a server (`remote` has port 0), that processes at
    home have as well.  It is not taken before it is wanted.
    """

    delivery = Delivery.URGENT
    local: Address
    remote: Address


class InputAsked(Message, tag="InputAsked"):
    """The guest: somebody waits for so many bytes of it, or for a call."""

    is_effect = False
    local: Address
    remote: Address
    count: int


class PortAsked(Message, tag="PortAsked"):
    """The guest: which port is free at home, for TCP (6) or UDP (17)?  `number`: made up by the guest."""

    is_effect = False
    number: int
    protocol: int
    is_6: bool


class PortTried(Message, tag="PortTried"):
    """The guest: has another program this address?  `options`: those of `user.SHARING` that the body's socket has."""

    is_effect = False
    number: int
    protocol: int
    address: tuple[str, int]
    options: list[tuple[int, int]]


class PortFound(Message, tag="PortFound"):
    """Home, to either: this one is free; 0 when it has none."""

    delivery = Delivery.URGENT
    number: int
    port: int


class NetworkPlan(Section):
    """The addresses that the jail is to have."""

    carriers = (Prepare,)
    addresses: Addresses | None = None


class SocketStates(Section):
    """What CRIU's images lack of the tree's sockets."""

    carriers = (Prepare, Dumped)
    socket_states: list[SocketState] = []


class UnreadDatagrams(Section):
    """The UDP datagrams that the tree has not read, as IP packets."""

    carriers = (Dumped, Captured)
    datagrams: list[bytes] = []


class InternalConnections(Section):
    """The TCP connections that the tree has with itself; see Addresses."""

    carriers = (Dumped,)
    inside: list[tuple[bytes, int, bytes, int]] = []


class QuietSockets(Section):
    """A returning tree's TCP and UDP sockets that hold no bytes, by link, and how many connections wait for accept."""

    carriers = (Captured,)
    sockets: dict[str, OpenSocket] = {}
    calls: int = 0
