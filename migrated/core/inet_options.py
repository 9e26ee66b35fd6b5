"""The socket options that a move carries.  The list is closed: any other causes a refusal or a recall.  Pure.

Numbers are from asm-generic/socket.h, and from in.h, in6.h, tcp.h and udp.h in include/uapi/linux/.

CRIU sets IPV6_V6ONLY on every connected socket that it restores, so reading that option causes a recall too.
"""

from __future__ import annotations

from typing import Final

IP, SOCKET, TCP, UDP, IPV6 = 0, 1, 6, 17, 41
"""The levels."""

OF_IP: Final = (1, 2, 8, 11, 10, 12, 13, 15, 24)
"""IP_TOS, TTL, PKTINFO, RECVERR, MTU_DISCOVER, RECVTTL, RECVTOS, FREEBIND, BIND_ADDRESS_NO_PORT."""
OF_IPV6: Final = (67, 16, 49, 25, 23, 51, 66, 26)
"""IPV6_TCLASS, UNICAST_HOPS, RECVPKTINFO, RECVERR, MTU_DISCOVER, RECVHOPLIMIT, RECVTCLASS, V6ONLY."""
OF_TCP: Final = (6, 4, 5, 18, 1, 3, 25, 13)
"""TCP_KEEPCNT, KEEPIDLE, KEEPINTVL, USER_TIMEOUT, NODELAY, CORK, NOTSENT_LOWAT, CONGESTION."""
MULTICAST: Final = {IP: (33, 34), IPV6: (18, 19)}
"""For UDP: IP_MULTICAST_TTL and LOOP; IPV6_MULTICAST_HOPS and LOOP."""
OF_SOCKET: Final = (6, 9, 13, 10, 12, 20, 21, 2, 29, 35, 7, 8, 18)
"""For unix sockets too: SO_BROADCAST, KEEPALIVE, LINGER, OOBINLINE, PRIORITY, RCVTIMEO, SNDTIMEO, REUSEADDR, TIMESTAMP,
TIMESTAMPNS, SNDBUF, RCVBUF, RCVLOWAT."""

SETTABLE: Final = {
    IP: (*OF_IP, *MULTICAST[IP]),
    IPV6: (*OF_IPV6, *MULTICAST[IPV6]),
    TCP: (*OF_TCP, 12),  # TCP_QUICKACK, which does not last
    SOCKET: (*OF_SOCKET, 15, 16, 32, 33, 66, 67),  # SO_REUSEPORT, PASSCRED; other ways to set buffers and timeouts
}
"""The options that a guest may set on a host, by level."""
