"""Lets the host's kernel deliver the segments of a TCP connection that the body has with itself.

On loopback, data can be read as soon as send(2) has returned, and programs rely on that.  Through the tunnel it would
arrive only once the shim has run.  So a traffic control filter turns each segment around before it enters the tunnel.
A SYN still goes to the shim, which decides whose connection it opens.
"""

import fcntl
import logging
import socket
from typing import Final

from migrated.core.ip_packets import ACK, TCP
from migrated.linux.netns import inside
from migrated.resources.inet.rtnetlink import Rtnetlink

_log = logging.getLogger(__name__)
Direction = tuple[bytes, int, bytes, int]
"""One direction of a connection: source, port, target, port."""
DIRECTIONS_MAX: Final = 512
"""Beyond this the oldest filter is removed.  Its connection gets a new one with its next segment."""
_TUNGETIFF, _IFREQ_BYTES = 0x800454D2, 40
_LOOPBACK_6: Final = socket.inet_pton(socket.AF_INET6, "::1")


class Shortcuts:
    """The filters of one body's network namespace.  It does nothing before `open`, the only method that raises."""

    def __init__(self) -> None:
        self._network: Rtnetlink | None = None
        self._tunnel = self._loopback = 0
        self._filters: dict[Direction, int] = {}
        self._unused = list(range(1, DIRECTIONS_MAX + 1))
        self._has_qdisc = self._has_failed = False

    def open(self, namespace: int, tunnel: int) -> None:
        """Start serving `namespace`, whose TUN device has the descriptor `tunnel`.  Raises OSError."""
        name = fcntl.ioctl(tunnel, _TUNGETIFF, bytes(_IFREQ_BYTES)).partition(b"\0")[0].decode()
        with inside(namespace):
            self._tunnel, self._loopback = socket.if_nametoindex(name), socket.if_nametoindex("lo")
            self._network = Rtnetlink()

    def add(self, direction: Direction) -> None:
        """Deliver this direction's segments directly.  If the kernel cannot, they go on passing through the shim."""
        if self._network is None or self._has_failed or direction in self._filters:
            return
        if not self._unused:
            self.remove(next(iter(self._filters)))
        device = self._device(direction)
        try:
            if device == self._tunnel and not self._has_qdisc:
                self._network.add_clsact(device)
                self._has_qdisc = True
            # On `lo` it is enough to skip the filter that redirects packets for ::1 to the tunnel.
            self._network.add_filter(device, self._unused[-1], _pattern(direction), turns=device == self._tunnel)
        except OSError as error:
            self._fail(error)
        else:
            self._filters[direction] = self._unused.pop()

    def remove(self, direction: Direction) -> None:
        """Pass this direction's segments to the shim again."""
        if self._network is not None and (number := self._filters.pop(direction, None)) is not None:
            self._unused.append(number)
            try:
                self._network.delete_filter(self._device(direction), number)
            except OSError as error:
                self._fail(error)

    def clear(self) -> None:
        """Remove all filters.  Nothing may flow while CRIU dumps the two ends of a connection."""
        for direction in list(self._filters):
            self.remove(direction)

    def close(self) -> None:
        """Close the netlink socket."""
        if self._network is not None:
            self._network.close()
            self._network = None

    def _device(self, direction: Direction) -> int:
        return self._loopback if direction[2] == _LOOPBACK_6 else self._tunnel

    def _fail(self, error: OSError) -> None:
        self._has_failed = True
        _log.warning("network.no_shortcut", extra={"why": str(error)})


def _pattern(direction: Direction) -> dict[int, tuple[bytes, bytes]]:
    """Mask and value, by offset in the IP packet, of the direction's segments that have the ACK flag."""
    source, source_port, target, target_port = direction
    ends = source + target + source_port.to_bytes(2, "big") + target_port.to_bytes(2, "big")
    if len(source) == 4:
        start, head = 12, {0: (b"\xff\0\0\0", b"\x45\0\0\0"), 8: (b"\0\xff\0\0", bytes([0, TCP, 0, 0]))}
    else:
        start, head = 8, {0: (b"\xf0\0\0\0", b"\x60\0\0\0"), 4: (b"\0\0\xff\0", bytes([0, 0, TCP, 0]))}
    flags = bytes([0, ACK, 0, 0])
    words = {start + at: (b"\xff" * 4, ends[at : at + 4]) for at in range(0, len(ends), 4)}
    return words | head | {start + len(ends) + 8: (flags, flags)}
