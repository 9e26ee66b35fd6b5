"""The messages and sections of TCP and UDP.  Pure."""

import enum

import msgspec

from migrated.core.ip_packets import Address
from migrated.linux.socket_options import Option
from migrated.probe.sockets.state import OpenSocket
from migrated.resources.inet.addresses import Addresses, BoundSocket, UnacceptedConnection
from migrated.resources.inet.replacement.tcp_queues import ReceiveQueue
from migrated.resources.inet.socket_states import SocketState
from migrated.wire.messages import Captured, Delivery, Dumped, Message, Prepare, Section


class PortsBound(Message, tag="Bound"):
    """Guest to home: the complete list of the body's listening TCP sockets and UDP sockets."""

    sockets: list[BoundSocket]


class Frame(Message, tag="Frame"):
    """An IP packet from or for the body; see migrated.core.ip_packets."""

    delivery = Delivery.PACKET
    is_observable = True
    data: bytes


class NotAccepted(Message, tag="NotAccepted"):
    """Guest to home: a connection that the body has not accepted before a move."""

    is_effect = False
    call: UnacceptedConnection


class SocketInputReady(Message, tag="InputThere"):
    """Home to guest: a listener or UDP socket that processes at home share has a client or a datagram.

    Home takes it only after a SocketInputWanted.
    """

    is_observable = True
    delivery = Delivery.URGENT
    local: Address


class SocketInputWanted(Message, tag="InputAsked"):
    """Guest to home: the body waits for the announced client or datagram."""

    is_effect = False
    local: Address


class LastOutput(Message, tag="LastOutput"):
    """Guest to home: the tree has ended, so take what its connections still hold, even if their peers have no room."""


class OptionsChanged(Message, tag="OptionsChanged"):
    """Guest to home: the forwarded options of the body's TCP connection were `before`, and are `now`."""

    local: Address
    remote: Address
    before: list[Option]
    now: list[Option]


class ChoosePort(Message, tag="PortAsked"):
    """Guest to home: choose a free port for TCP (6) or UDP (17).  `number` identifies the request."""

    is_effect = False
    number: int
    protocol: int
    is_6: bool


class CheckPort(Message, tag="PortTried"):
    """Guest to home: is this address free?  `options` lists those of `user_sockets.SHARING` that the socket has."""

    is_effect = False
    number: int
    protocol: int
    address: tuple[str, int]
    options: list[tuple[int, int]]


class PortReply(Message, tag="PortFound"):
    """Home to guest: the answer to ChoosePort or CheckPort.  `port` is free; 0 means that none is."""

    delivery = Delivery.URGENT
    number: int
    port: int


class NetworkPlan(Section):
    """The addresses that the jail is to have."""

    carriers = (Prepare,)
    addresses: Addresses | None = None


class SocketStates(Section):
    """The state of the tree's sockets that CRIU's images lack."""

    carriers = (Prepare, Dumped)
    socket_states: list[SocketState] = []


class UnreadDatagrams(Section):
    """The UDP datagrams that the tree has not read, as IP packets."""

    carriers = (Dumped, Captured)
    datagrams: list[bytes] = []


class InternalConnections(Section):
    """The TCP connections that the tree has with itself, as (source, port, target, port) for each direction."""

    carriers = (Dumped,)
    inside: list[tuple[bytes, int, bytes, int]] = []


class IdleSockets(Section):
    """A returning tree's TCP and UDP sockets that hold no data, keyed by their /proc/PID/fd link.

    A socket that is connecting has its target as `remote`.
    `calls`: the number of connections that the tree has not accepted yet.
    """

    carriers = (Captured,)
    sockets: dict[str, OpenSocket] = {}
    calls: int = 0


class PeerPlace(enum.StrEnum):
    """Where the other end of a connection is.  CLOSED and UNACCEPTED ends are in no process."""

    HOME = "home"
    TREE = "tree"
    CLOSED = "closed"
    UNACCEPTED = "unaccepted"


class ConnectionEnd(msgspec.Struct, array_like=True):
    """A returning tree's end of a TCP connection.

    `received` is None if it is not accepted.  `is_shut`: it can send no more.  `peer_link`: for PeerPlace.TREE.
    `is_reset`: for PeerPlace.CLOSED, a reset follows the unread data, and not end of file.
    """

    found: OpenSocket
    peer: PeerPlace
    received: ReceiveQueue | None = None
    is_shut: bool = False
    peer_link: str = ""
    is_reset: bool = False

    @property
    def unread(self) -> bytes:
        return b"" if self.received is None else self.received.data


class ConnectionEnds(Section):
    """The ends that home can replace, keyed by their /proc/PID/fd link.

    `own_calls`: the connections of the tree to itself that wait to be accepted, in order, each with the link of its
    client; "" if that is closed.  Without this list, their order and their data are unknown.
    """

    carriers = (Captured,)
    connection_ends: dict[str, ConnectionEnd] = {}
    own_calls: list[tuple[str, UnacceptedConnection]] = []
