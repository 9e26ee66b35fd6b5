"""Finds what a move would not carry of a socket.

Options are compared with those of a new socket.  Every number is tried, so the options of later kernels are found too.

This runs only once the process is frozen, because a duplicate of a running process's socket would keep its port open
after a close(2).
"""

import contextlib
import functools
import socket
from collections.abc import Container, Iterable
from typing import Final

from migrated.core.inet_options import IP, IPV6, SOCKET, TCP, UDP, OptionHandling, option_name, options_with
from migrated.core.reasons.staying import Why
from migrated.linux.socket_options import carried_options, is_of_peer, levels_of
from migrated.probe.fds import socket_links
from migrated.probe.sockets.state import (
    copy_socket,
    has_peer,
    is_only_bound,
    is_tcp_or_udp,
    kind_of,
    unread_event_reasons,
)
from omprotocol.reason import Reason

_VALUE_BYTES: Final = 256
_ENDS: Final = {SOCKET: 128, IP: 64, IPV6: 80, TCP: 64, UDP: 128}
"""The end of the option numbers of each level."""
_UNREAD: Final = {
    *options_with(OptionHandling.PASSING, OptionHandling.STATE, OptionHandling.READ_AT_HOME),
    *((IPV6, number) for number in (64, 65, 68, 69)),  # netfilter's
}
"""These are no settings, and reading some of them has an effect."""


def uncarried_reasons(pids: Iterable[int], dormant: Container[int] = ()) -> list[Reason]:
    """What the sockets of these stopped processes have that a move would lose.  Raises OSError.

    Not for running processes: a socket that one closes meanwhile would keep its port until it has been examined.
    """
    reasons = []
    holders = {link: (pid, fd) for pid in pids for link, fd in socket_links(pid, dormant).items()}
    for pid, fd in holders.values():
        with copy_socket(pid, fd) as sock:
            if sock.family in (socket.AF_INET, socket.AF_INET6, socket.AF_UNIX) and (why := _uncarried(sock)):
                reasons.append(Why.UNSUPPORTED_SOCKET(fd=fd, kind=why))
            elif is_tcp_or_udp(sock) and sock.proto == TCP:
                reasons += [Why.UNUSED_PORT(fd=fd)] if _holds_unused_port(sock) else unread_event_reasons(sock, fd)
    return reasons


def _holds_unused_port(sock: socket.socket) -> bool:
    """Such a socket is a lock or a reservation, and home would not learn when it is closed.

    After a failed connect(2) a socket looks the same, but has given up its port.
    """
    if not is_only_bound(sock):
        return False
    with socket.socket(sock.family) as probe:
        try:
            probe.bind(sock.getsockname())
        except OSError:
            return True
    return False


def _uncarried(sock: socket.socket) -> str:
    if sock.family != socket.AF_UNIX and not is_tcp_or_udp(sock):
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
                return option_name(level, number)
    return ""


@functools.cache
def _defaults(family: int, kind: int) -> dict[tuple[int, int], bytes]:
    names = {(level, number) for level in levels_of(family, kind) for number in range(1, _ENDS[level])}
    defaults = {}
    with socket.socket(family, kind) as new:
        for name in sorted(names - _UNREAD - {*carried_options(family, kind)}):
            if not is_of_peer(name, kind):
                with contextlib.suppress(OSError):  # this kernel has no such option
                    defaults[name] = new.getsockopt(*name, _VALUE_BYTES)
    return defaults
