"""Unix socket connections that are not accepted yet, which CRIU cannot dump."""

import contextlib
import socket
from collections.abc import Callable, Collection, Iterable

from migrated.probe.fds import socket_links
from migrated.probe.sockets.unix_diag import UnixSocket, unix_sockets


def has_transient_socket(pids: Collection[int], asking: socket.socket | None = None) -> bool:
    """Whether a unix socket of these processes is in a state, often transient, that CRIU cannot dump.

    The socket either has an unaccepted connection, or is bound and not yet listening.
    """
    return _has_socket(pids, asking, lambda one: _has_backlog(one) or one.is_about_to_listen)


def _has_backlog(one: UnixSocket) -> bool:
    return one.listens and one.waiting > 0


def _has_socket(pids: Iterable[int], asking: socket.socket | None, is_wanted: Callable[[UnixSocket], bool]) -> bool:
    with contextlib.suppress(OSError):
        if links := {link for pid in pids for link in socket_links(pid)}:
            return any(is_wanted(one) and f"socket:[{one.inode}]" in links for one in unix_sockets(asking).values())
    return False
