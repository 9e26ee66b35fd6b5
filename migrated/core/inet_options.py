"""The socket options that a move carries.  The list is closed: any other causes a refusal or a recall.  Pure.

Names and numbers are from asm-generic/socket.h, and from in.h, in6.h, tcp.h and udp.h in include/uapi/linux/.  The
names lack the prefix of their level, such as TCP_.

`set_options` silently skips an option that its release does not list.  So a new option needs a new PROTOCOL.

CRIU sets IPV6_V6ONLY on every connected socket that it restores, so reading that option causes a recall too.
"""

from __future__ import annotations

from typing import Final

IP, SOCKET, TCP, UDP, IPV6 = 0, 1, 6, 17, 41
"""The levels."""

OF_IP: Final = {
    "TOS": 1,
    "TTL": 2,
    "PKTINFO": 8,
    "RECVERR": 11,
    "MTU_DISCOVER": 10,
    "RECVTTL": 12,
    "RECVTOS": 13,
    "FREEBIND": 15,
    "BIND_ADDRESS_NO_PORT": 24,
}
OF_IPV6: Final = {
    "TCLASS": 67,
    "UNICAST_HOPS": 16,
    "RECVPKTINFO": 49,
    "RECVERR": 25,
    "MTU_DISCOVER": 23,
    "RECVHOPLIMIT": 51,
    "RECVTCLASS": 66,
    "V6ONLY": 26,
}
OF_TCP: Final = {
    "KEEPCNT": 6,
    "KEEPIDLE": 4,
    "KEEPINTVL": 5,
    "USER_TIMEOUT": 18,
    "NODELAY": 1,
    "CORK": 3,
    "NOTSENT_LOWAT": 25,
    "CONGESTION": 13,
}
MULTICAST: Final = {IP: {"MULTICAST_TTL": 33, "MULTICAST_LOOP": 34}, IPV6: {"MULTICAST_HOPS": 18, "MULTICAST_LOOP": 19}}
"""For UDP, by level."""
OF_SOCKET: Final = {
    "BROADCAST": 6,
    "KEEPALIVE": 9,
    "LINGER": 13,
    "OOBINLINE": 10,
    "PRIORITY": 12,
    "RCVTIMEO": 20,
    "SNDTIMEO": 21,
    "REUSEADDR": 2,
    "TIMESTAMP": 29,
    "TIMESTAMPNS": 35,
    "SNDBUF": 7,
    "RCVBUF": 8,
    "RCVLOWAT": 18,
}
"""For unix sockets too."""

_TRANSIENT: Final = {"QUICKACK": 12}
"""Of TCP.  It does not last, so there is nothing to carry."""
_OF_ONE_FAMILY: Final = {"REUSEPORT": 15, "PASSCRED": 16}
"""Of the socket level: the first is carried for internet sockets, and the second for unix sockets."""
_OTHER_FORMS: Final = {"SNDBUFFORCE": 32, "RCVBUFFORCE": 33, "RCVTIMEO_NEW": 66, "SNDTIMEO_NEW": 67}
"""Other ways to set the buffers and timeouts of OF_SOCKET."""

SETTABLE: Final = {
    IP: tuple((OF_IP | MULTICAST[IP]).values()),
    IPV6: tuple((OF_IPV6 | MULTICAST[IPV6]).values()),
    TCP: tuple((OF_TCP | _TRANSIENT).values()),
    SOCKET: tuple((OF_SOCKET | _OF_ONE_FAMILY | _OTHER_FORMS).values()),
}
"""The numbers of the options that a guest may set on a host, by level."""
