"""::1 of a network namespace, led out of it: IPv6 takes packets to ::1 from the loopback interface only, and sends them
only there.  So what leaves by that is handed to the TUN device, and what comes for ::1 is put in here.
"""

from __future__ import annotations

import contextlib
import socket

from migrated.core.ip_packets import on_ethernet

_SOL_PACKET, _PACKET_VNET_HDR, _PACKET_QDISC_BYPASS = 263, 15, 20


def leading_to(device: str) -> list[str]:
    """Lines for tc(8) that hand what the namespace sends to ::1 to this TUN device."""
    redirected = f"u32 match ip6 dst ::1/128 action mirred egress redirect dev {device}"
    return ["qdisc add dev lo clsact", f"filter add dev lo egress protocol ipv6 prio 1 {redirected}"]


class Loopback:
    """The loopback interface of the present namespace, which must be up."""

    def __init__(self) -> None:
        """Raises OSError."""
        self._sock = socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC, 0)
        self._sock.setsockopt(_SOL_PACKET, _PACKET_VNET_HDR, 1)
        self._sock.setsockopt(_SOL_PACKET, _PACKET_QDISC_BYPASS, 1)  # else it would be handed out again
        self._sock.bind(("lo", 0))

    def put(self, frame: bytes) -> None:
        """Let the namespace receive it.  One that does not fit is lost, as on any network."""
        with contextlib.suppress(OSError):
            self._sock.send(on_ethernet(frame))

    def close(self) -> None:
        """Let go of it."""
        self._sock.close()
