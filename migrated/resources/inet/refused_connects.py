"""Preserves the pending error of a refused connect(2), which CRIU does not save.

The error is always assumed to be ECONNREFUSED, since reading it would clear it.
"""

import os
import socket
from collections.abc import Iterable

from migrated.probe.fds import socket_links
from migrated.probe.sockets.state import REFUSED, copy_socket, describe
from migrated.resources.inet.namespaces import OWN_KERNEL

_REFUSING_ADDRESS = {socket.AF_INET: (OWN_KERNEL, 0), socket.AF_INET6: ("::1", 0)}
"""Addresses that always refuse: nothing can listen on port 0.  For IPv6 the refusal comes from home, a moment later."""


def refused_sockets(pids: Iterable[int]) -> set[int]:
    """The inodes of these processes' sockets that have a pending connection error.  Raises OSError."""
    return {
        int(link.removeprefix("socket:[").rstrip("]"))
        for pid in pids
        for link, fd in socket_links(pid).items()
        if _is_refused(pid, fd)
    }


def _is_refused(pid: int, fd: int) -> bool:
    with copy_socket(pid, fd) as sock:
        return is_refused(sock)


def is_refused(sock: socket.socket) -> bool:
    """Whether the socket has a connection error that its process has not read yet.  Raises OSError."""
    found = describe(sock)
    return found is not None and found.state == REFUSED


def provoke_refusal(sock: socket.socket) -> None:
    """Give an unconnected TCP socket a pending ECONNREFUSED.  Never blocks.  Raises OSError."""
    blocks = os.get_blocking(sock.fileno())
    os.set_blocking(sock.fileno(), False)
    sock.connect_ex(_REFUSING_ADDRESS[socket.AddressFamily(sock.family)])
    os.set_blocking(sock.fileno(), blocks)
