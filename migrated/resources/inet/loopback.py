"""Routes a network namespace's traffic for ::1 through its TUN device.

IPv6 sends and accepts packets for ::1 only on the loopback interface.  Outgoing ones are therefore redirected from
there to the TUN device, and incoming ones are injected there.
"""

import contextlib
import socket

from migrated.core.ip_packets import on_ethernet

_SOL_PACKET, _PACKET_VNET_HDR, _PACKET_QDISC_BYPASS = 263, 15, 20


class Loopback:
    """A packet socket on the loopback interface of the current namespace.  The interface must be up."""

    def __init__(self) -> None:
        """Open the packet socket.  Raises OSError."""
        self._sock = socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC, 0)
        self._sock.setsockopt(_SOL_PACKET, _PACKET_VNET_HDR, 1)
        self._sock.setsockopt(_SOL_PACKET, _PACKET_QDISC_BYPASS, 1)  # or tc would redirect injected packets again
        self._sock.bind(("lo", 0))

    def put(self, frame: bytes) -> None:
        """Inject a frame.  It is dropped if the queue is full, as on any network."""
        with contextlib.suppress(OSError):
            self._sock.send(on_ethernet(frame))

    def close(self) -> None:
        """Close the packet socket."""
        self._sock.close()
