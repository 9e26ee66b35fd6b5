"""What CRIU and the relays do not restore of a unix socket: O_APPEND, the name of a connection, and who its peer is."""

import contextlib
import fcntl
import os
import socket
import struct
from collections.abc import Iterable, Iterator, Mapping

from migrated.core.reasons.staying import Why
from migrated.linux.credentials import peer_ids
from migrated.probe.fds import socket_links
from migrated.probe.sockets.peek import PEEK_OFFSET
from migrated.probe.sockets.state import copy_socket
from migrated.resources.unix.messages import Peer, SocketDetail
from migrated.resources.unix.unreachable_names import UnreachableNames, can_bind
from omprotocol.reason import Reason

CREDENTIALS = struct.Struct("iII")
"""struct ucred."""


def read_details(pids: Mapping[int, int], peers: Mapping[str, Peer]) -> list[SocketDetail]:
    """Read the unix sockets of a stopped tree.  Raises OSError.

    `pids`: PID in the tree -> PID on this machine.  `peers`: by link, the peers that the kernel reports wrongly.
    """
    details = []
    for link, pid, fd, sock in _unix_sockets(pids):
        peer = peers.get(link) or credentials_of(sock)
        if link not in peers:
            peer = next(((inner, *peer[1:]) for inner, outer in pids.items() if outer == peer[0]), peer)
        appends = bool(fcntl.fcntl(sock, fcntl.F_GETFL) & os.O_APPEND)
        details.append(SocketDetail(pid, fd, appends, connection_name(sock), peer))
    return details


def apply_details(details: Iterable[SocketDetail], pids: Mapping[int, int], names: UnreachableNames) -> dict[str, Peer]:
    """Complete the sockets of a restored tree, and return their peers by link.  Raises OSError, KeyError."""
    peers = {}
    for one in details:
        with copy_socket(pids[one.pid], one.fd) as sock:
            if one.appends:
                fcntl.fcntl(sock, fcntl.F_SETFL, fcntl.fcntl(sock, fcntl.F_GETFL) | os.O_APPEND)
            if can_bind(one.name) and not sock.getsockname():
                names.bind(sock, one.name)
            if _peer_name(sock) is not None:
                peers[f"socket:[{os.fstat(sock.fileno()).st_ino}]"] = one.peer
    return peers


def credentials_of(sock: socket.socket) -> Peer:
    """What SO_PEERCRED reports."""
    return peer_ids(sock)


def connection_name(sock: socket.socket) -> bytes:
    """The name of a connected stream or packet socket; b"" for any other."""
    return b"" if sock.type == socket.SOCK_DGRAM or _peer_name(sock) is None else os.fsencode(sock.getsockname())


def relay_reasons(pid: int, fd: int) -> list[Reason]:
    """Why this external socket cannot be relayed without a change that the process could see."""
    with contextlib.suppress(OSError), copy_socket(pid, fd) as sock:  # closed meanwhile
        if sock.getsockopt(socket.SOL_SOCKET, PEEK_OFFSET) >= 0:
            return [Why.PEEK_OFFSET(fd=fd)]
    return []


def has_abstract_name(pid: int, fd: int) -> bool:
    """Whether this is a connection with an abstract name.  An internal one cannot get that name back from CRIU."""
    with contextlib.suppress(OSError), copy_socket(pid, fd) as sock:  # closed meanwhile
        return connection_name(sock).startswith(b"\0")
    return False


def _peer_name(sock: socket.socket) -> bytes | None:
    try:
        return os.fsencode(sock.getpeername())
    except OSError:
        return None


def _unix_sockets(pids: Mapping[int, int]) -> Iterator[tuple[str, int, int, socket.socket]]:
    holders = {link: (pid, fd) for pid, host_pid in pids.items() for link, fd in socket_links(host_pid).items()}
    for link, (pid, fd) in holders.items():
        with copy_socket(pids[pid], fd) as sock:
            if sock.family == socket.AF_UNIX:
                yield link, pid, fd, sock
