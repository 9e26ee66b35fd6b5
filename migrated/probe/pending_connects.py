"""Unix socket connections that are not accepted yet, which CRIU cannot dump."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Callable, Collection, Iterable

from migrated.probe.fds import socket_links
from migrated.probe.unix_diag import UnixSocket, unix_sockets


def calls_itself(pids: Collection[int], asking: socket.socket | None) -> bool:
    """Whether one of them has called a unix socket of theirs, and is not accepted yet."""
    return has_callers(pids, asking) and _has_socket(
        pids, asking, lambda one: one.type != socket.SOCK_DGRAM and one.is_connected and not (one.peer or one.shutdown)
    )


def is_unsettled(pids: Collection[int], asking: socket.socket | None = None) -> bool:
    """Whether CRIU cannot copy now what a socket has come to, which often passes: a call that waits (`has_callers`), or
    that it is about to listen.
    """
    return _has_socket(pids, asking, lambda one: _is_called(one) or one.is_begun)


def has_callers(pids: Iterable[int], asking: socket.socket | None = None) -> bool:
    """Whether somebody waits for one of these processes to accept a call at a unix socket: CRIU cannot copy what the
    caller has said.  It may take long, or never happen.  `asking`: as `unix_sockets` has it.
    """
    return _has_socket(pids, asking, _is_called)


def _is_called(one: UnixSocket) -> bool:
    return one.listens and one.waiting > 0


def _has_socket(pids: Iterable[int], asking: socket.socket | None, is_wanted: Callable[[UnixSocket], bool]) -> bool:
    with contextlib.suppress(OSError):
        if links := {link for pid in pids for link in socket_links(pid)}:
            return any(is_wanted(one) and f"socket:[{one.inode}]" in links for one in unix_sockets(asking).values())
    return False
