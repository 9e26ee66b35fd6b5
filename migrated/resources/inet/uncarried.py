"""Finds what a move would not carry of an internet socket.

Options are compared with those of a new socket.  Every number is tried, so the options of later kernels are found too.

This runs only once the process is frozen, because a duplicate of a running process's socket would keep its port open
after a close(2).
"""

from __future__ import annotations

import contextlib
import functools
import socket
from collections.abc import Container, Iterable
from typing import Final

from migrated.core.inet_options import IP, IPV6, SETTABLE, SOCKET, TCP, UDP
from migrated.core.reasons.staying import Why
from migrated.probe.fds import socket_links
from migrated.probe.sockets.state import copy_socket, has_peer, is_tcp_or_udp, kind_of
from omprotocol.reason import Reason

_VALUE_BYTES: Final = 256
_LEVELS: Final = {
    SOCKET: ("SOL_SOCKET", 128),
    IP: ("IPPROTO_IP", 64),  # netfilter's begin there
    IPV6: ("IPPROTO_IPV6", 80),
    TCP: ("IPPROTO_TCP", 64),
    UDP: ("IPPROTO_UDP", 128),
}
"""The name of each level, and the end of its option numbers."""
_NO_SETTINGS: Final = {
    # SO_ERROR, GET_FILTER, PEERNAME, ACCEPTCONN, PEERSEC, INCOMING_CPU, MEMINFO, INCOMING_NAPI_ID, COOKIE,
    # NETNS_COOKIE, BUF_LOCK, PEERPIDFD
    SOCKET: (4, 26, 28, 30, 31, 49, 55, 56, 57, 71, 72, 77),
    IP: (9, 52),  # IP_PKTOPTIONS, PROTOCOL
    IPV6: (6, 64, 65, 68, 69),  # IPV6_2292PKTOPTIONS; netfilter's
    # TCP_MAXSEG, WINDOW_CLAMP, INFO, TIMESTAMP, CC_INFO, SAVED_SYN, ZEROCOPY_RECEIVE
    TCP: (2, 10, 11, 24, 26, 28, 35),
    UDP: (),
}
"""Options that report a state, or that must not be read because reading has an effect."""
_FROM_THE_PEER: Final = ((IP, 32), (IPV6, 17))
"""IP_MULTICAST_IF and IPV6_MULTICAST_IF.  An accepted TCP socket has the interface of its client there."""


def uncarried_reasons(pids: Iterable[int], dormant: Container[int] = ()) -> list[Reason]:
    """What the internet sockets of these stopped processes have that a move would lose.  Raises OSError.

    Not for running processes: a socket that one closes meanwhile would keep its port until it has been examined.
    """
    reasons = []
    holders = {link: (pid, fd) for pid in pids for link, fd in socket_links(pid, dormant).items()}
    for pid, fd in holders.values():
        with copy_socket(pid, fd) as sock:
            if sock.family in (socket.AF_INET, socket.AF_INET6) and (why := _uncarried(sock)):
                reasons.append(Why.UNSUPPORTED_SOCKET(fd=fd, kind=why))
    return reasons


def _uncarried(sock: socket.socket) -> str:
    if not is_tcp_or_udp(sock):
        return kind_of(sock)
    if sock.family == socket.AF_INET6:
        names = [sock.getsockname(), *([sock.getpeername()] if has_peer(sock) else [])]
        if any(name[2] or name[3] for name in names):
            return "socket with a link-local address or a flow label"
    return f"socket with {option} set" if (option := _uncarried_option(sock)) else ""


def _uncarried_option(sock: socket.socket) -> str:
    """The name, for a message, of an option that is set and not carried; empty if there is none."""
    for (level, number), usual in _defaults(sock.family, sock.type).items():
        with contextlib.suppress(OSError):  # it does not apply in the socket's state
            if sock.getsockopt(level, number, _VALUE_BYTES) != usual:
                return f"option {number} of {_LEVELS[level][0]}"
    return ""


@functools.cache
def _defaults(family: int, kind: int) -> dict[tuple[int, int], bytes]:
    is_tcp = kind == socket.SOCK_STREAM
    defaults = {}
    with socket.socket(family, kind) as new:
        for level in (SOCKET, IP, *((IPV6,) if family == socket.AF_INET6 else ()), TCP if is_tcp else UDP):
            for number in sorted({*range(1, _LEVELS[level][1])} - {*SETTABLE.get(level, ()), *_NO_SETTINGS[level]}):
                if not (is_tcp and (level, number) in _FROM_THE_PEER):
                    with contextlib.suppress(OSError):  # this kernel has no such option
                        defaults[level, number] = new.getsockopt(level, number, _VALUE_BYTES)
    return defaults
