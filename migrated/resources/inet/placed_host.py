"""A placed process has no network: creating a TCP or UDP socket causes a recall.

Only a program that is known to probe for IPv4 and IPv6 in that way may create TCP sockets.  Any use of such a socket
causes a recall.  This kind also reports on the job's other sockets, which a return needs.
"""

import socket
from typing import Final

from migrated.core.syscall_table import numbers_of
from migrated.linux.seccomp_notify import InterceptedCall, answer
from migrated.probe.status import read_profile
from migrated.resources.inet.guest_side import GuestInet

_SOCKET_TYPE: Final = 0xF


class PlacedInet(GuestInet):
    handles = ()
    syscalls = numbers_of("socket")

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        family, kind, protocol = call.integer(0), call.integer(1) & _SOCKET_TYPE, call.integer(2)
        is_tcp = family in (socket.AF_INET, socket.AF_INET6) and kind == socket.SOCK_STREAM and not protocol
        is_allowed = is_tcp and read_profile(call.tid).probes_tcp
        if is_allowed:
            answer(listener, call, None)
        return is_allowed
