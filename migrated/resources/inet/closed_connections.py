"""Connections of a body that have ended on both sides, as it may not know.

Where it goes on, it says once more that it has said all.  The world has forgotten the connection by then and would
break it off, and what the body has not read yet would end in an error.
"""

from __future__ import annotations

from migrated.core.ip_packets import FIN, RST, TCP, Address, Packet, fin_ack, parse

_REMEMBERED_MAX = 4096
_Ends = tuple[Address, Address]


class Finished:
    """Those of one process, each by the address of the peer and that of the body."""

    def __init__(self) -> None:
        self._known: dict[_Ends, bool] = {}

    def add(self, ends: _Ends) -> None:
        """This connection has ended; the world may still have to bring its last words."""
        self._known.pop(ends, None)
        self._known[ends] = False
        if len(self._known) > _REMEMBERED_MAX:
            del self._known[next(iter(self._known))]

    def take_over(self, ends: _Ends) -> None:
        """There is nobody: the body was given this peer for one that had said all (see `migrated.images.tcp`)."""
        self.add(ends)
        self._known[ends] = True

    def forget(self, ends: _Ends) -> None:
        """There is another connection between the same two."""
        self._known.pop(ends, None)

    def breaks_off(self, frame: bytes) -> bool:
        """Whether with this frame the world breaks off such a connection: from now on it is dealt with here."""
        packet = parse(frame)
        if packet is None or not packet.flags & RST or (packet.origin, packet.destination) not in self._known:
            return False
        self._known[packet.origin, packet.destination] = True
        return True

    def answer(self, packet: Packet, frame: bytes) -> bytes | None:
        """What the body is told instead of what the world would say: nothing at all is b""; None: ask the world."""
        if packet.protocol != TCP or not self._known.get((packet.destination, packet.origin), False):
            return None
        return fin_ack(packet, frame) if packet.flags & FIN else b""
