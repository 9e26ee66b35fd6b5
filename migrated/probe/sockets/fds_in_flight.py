"""Descriptors in flight: sent over a unix socket (SCM_RIGHTS) and not yet received.

They are in no descriptor table, so the survey does not see them.  CRIU restores a pipe in flight disconnected from its
other end, and hangs on a socket in flight.  It also drops a lock.  So only regular files that have a name and no lock
can move, and only if they are in the socket's first message.  Such a message is lost if the socket's ends belong to
different processes, so no other process of the tree may have a socket.
For shims, not for the daemon: closing our copy of a file may wait for its server.
"""

import contextlib
import os
import socket
import stat
from collections.abc import Iterable, Iterator
from typing import Final

from migrated.core.reasons.staying import Why
from migrated.linux.cached_stat import stat_cached
from migrated.linux.procfs import fdinfo_field
from migrated.probe.fdinfo import descriptor_locks
from migrated.probe.fds import socket_links
from migrated.probe.sockets.peek import PACKET_BYTES, PEEK_OFFSET
from migrated.probe.sockets.state import copy_socket
from omprotocol.reason import NO_REASON, Reason

IN_FLIGHT: Final = Why.DESCRIPTOR_IN_FLIGHT()
_DESCRIPTORS_MAX: Final = 253
"""SCM_MAX_FD."""


def in_flight_reason(pids: Iterable[int]) -> Reason:
    """A refusal reason if these processes have a descriptor in flight that cannot move; otherwise ""."""
    with_sockets = list(filter(_has_socket, pids))
    for pid in with_sockets:
        for fd, count in sockets_with_descriptors(pid).items():
            with contextlib.suppress(ProcessLookupError), peeked(pid, fd) as links:
                if len(with_sockets) > 1 or len(links) != count or not all(map(_can_move, links)):
                    return IN_FLIGHT
    return NO_REASON


def sockets_with_descriptors(pid: int) -> dict[int, int]:
    """Count the descriptors in flight on each socket of `pid` that has any, by the socket's descriptor."""
    counts = {}
    for fd in socket_links(pid).values():
        with contextlib.suppress(OSError):  # closed meanwhile
            if count := int(fdinfo_field(pid, fd, "scm_fds") or 0):
                counts[fd] = count
    return counts


@contextlib.contextmanager
def peeked(pid: int, fd: int) -> Iterator[list[str]]:
    """Peek at the descriptors in the socket's first message, and yield /proc links to temporary copies of them.

    The list is empty if peeking would change the socket's state.
    """
    copies: list[int] = []
    with contextlib.suppress(OSError), copy_socket(pid, fd) as sock:
        if sock.getsockopt(socket.SOL_SOCKET, PEEK_OFFSET) < 0:
            flags = socket.MSG_PEEK | socket.MSG_DONTWAIT | socket.MSG_CMSG_CLOEXEC
            _, ancillary, _, _ = sock.recvmsg(PACKET_BYTES, socket.CMSG_SPACE(4 * _DESCRIPTORS_MAX), flags)
            for level, kind, data in ancillary:
                if (level, kind) == (socket.SOL_SOCKET, socket.SCM_RIGHTS):
                    copies += memoryview(data).cast("i").tolist()
    try:
        yield [f"/proc/self/fd/{copy}" for copy in copies]
    finally:
        for copy in copies:
            os.close(copy)


def _has_socket(pid: int) -> bool:
    return bool(socket_links(pid))


def _can_move(link: str) -> bool:
    status, locks = stat_cached(link), descriptor_locks(os.getpid(), int(os.path.basename(link)))
    return stat.S_ISREG(status.st_mode) and status.st_nlink > 0 and not any(locks)
