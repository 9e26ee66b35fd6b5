"""Answers for TCP connections that both sides have closed, although the body may not know that yet.

After a move, the body retransmits its FIN.  The proxy namespace has forgotten the connection by then and would reset
it, so that reading the remaining data would end in an error.
"""

from migrated.core.ip_packets import FIN, RST, TCP, Address, Packet, fin_ack, parse
from omprotocol.bounded_dict import BoundedDict

_REMEMBERED_MAX = 4096
_Ends = tuple[Address, Address]


class ClosedConnections:
    """The recently closed connections of one process tree, keyed by the peer's address and the body's."""

    def __init__(self) -> None:
        self._known: BoundedDict[_Ends, bool] = BoundedDict(_REMEMBERED_MAX)

    def add(self, ends: _Ends) -> None:
        """Record a closed connection.  The proxy namespace may still be delivering its last data."""
        self._known[ends] = False

    def take_over(self, ends: _Ends) -> None:
        """Answer the body's packets on this connection from now on, instead of passing them to the proxy namespace.

        For a connection that was restored with a placeholder as its closed peer; see migrated.images.tcp.
        """
        self.add(ends)
        self._known[ends] = True

    def forget(self, ends: _Ends) -> None:
        """Forget a connection whose pair of addresses has been reused."""
        self._known.pop(ends, None)

    def intercept_reset(self, frame: bytes) -> bool:
        """Whether this frame from the proxy namespace resets a closed connection.

        If so, `answer` replies to the body's packets on that connection from now on.
        """
        packet = parse(frame)
        if packet is None or not packet.flags & RST or (packet.origin, packet.destination) not in self._known:
            return False
        self._known[packet.origin, packet.destination] = True
        return True

    def answer(self, packet: Packet, frame: bytes) -> bytes | None:
        """The reply to a packet of the body: a frame, b"" to drop the packet, or None to pass it to the proxy."""
        if packet.protocol != TCP or not self._known.get((packet.destination, packet.origin), False):
            return None
        return fin_ack(packet, frame) if packet.flags & FIN else b""
