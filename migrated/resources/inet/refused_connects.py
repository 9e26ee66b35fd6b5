"""Connections that were refused, of which the caller has not heard yet: CRIU copies a socket without its error.

It is always taken for ECONNREFUSED: the kernel tells which one it is only once.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Iterable

from migrated.probe.fds import socket_links
from migrated.probe.socket_state import REFUSED, copy_socket, describe
from migrated.resources.inet.namespaces import OWN_KERNEL

_NOWHERE = {socket.AF_INET: (OWN_KERNEL, 0), socket.AF_INET6: ("::1", 0)}
"""Nobody can listen at port 0.  The kernel says so at once, and home, which is asked by IPv6, a moment later."""


def refused_sockets(family: Iterable[int]) -> set[int]:
    """The inodes of such sockets of these processes.  Raises OSError."""
    return {
        int(link.removeprefix("socket:[").rstrip("]"))
        for pid in family
        for link, fd in socket_links(pid).items()
        if _is_refused(pid, fd)
    }


def _is_refused(pid: int, fd: int) -> bool:
    with copy_socket(pid, fd) as sock:
        return is_refused(sock)


def is_refused(sock: socket.socket) -> bool:
    """Whether it is such a socket.  Raises OSError."""
    found = describe(sock)
    return found is not None and found.state == REFUSED


def call_in_vain(sock: socket.socket) -> None:
    """Have an unconnected TCP socket be refused; whoever uses it next hears of that.  Never waits.  Raises OSError."""
    blocks = os.get_blocking(sock.fileno())
    os.set_blocking(sock.fileno(), False)
    sock.connect_ex(_NOWHERE[socket.AddressFamily(sock.family)])
    os.set_blocking(sock.fileno(), blocks)
