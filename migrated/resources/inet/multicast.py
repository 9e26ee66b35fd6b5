"""Joins multicast groups in the body's network namespace.

The body's sockets joined their groups at home, where the real sockets are still members.  A forwarded datagram keeps
its group address, and the namespace accepts it only if some socket there is a member.  The kernel then delivers it to
every socket bound to the port (IP_MULTICAST_ALL).
"""

import contextlib
import socket
import struct

from migrated.core.ip_packets import group_of
from migrated.linux.ipv6 import has_ipv6

_GROUPS_MAX = 20
"""As many as one socket may join (net.ipv4.igmp_max_memberships)."""


class MulticastGroups:
    """The multicast memberships of the current namespace on one device."""

    def __init__(self, device: str) -> None:
        """Open the sockets that will hold the memberships on `device`.  Raises OSError."""
        self._index = socket.if_nametoindex(device)
        self._members = {
            family: socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC)
            for family in ((socket.AF_INET, socket.AF_INET6) if has_ipv6() else (socket.AF_INET,))
        }
        self._joined: set[bytes] = set()

    def join_for(self, frame: bytes) -> None:
        """Join the frame's destination group, if it is a multicast frame."""
        group = group_of(frame)
        if group is None or group in self._joined or len(self._joined) >= _GROUPS_MAX:
            return
        self._joined.add(group)
        with contextlib.suppress(OSError):  # the frame is lost then, as on any network
            if len(group) == 4:
                member = struct.pack("=4s4si", group, bytes(4), self._index)
                self._members[socket.AF_INET].setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, member)
            elif socket.AF_INET6 in self._members:
                member = struct.pack("=16si", group, self._index)
                self._members[socket.AF_INET6].setsockopt(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, member)

    def close(self) -> None:
        """Leave all groups."""
        for sock in self._members.values():
            sock.close()
