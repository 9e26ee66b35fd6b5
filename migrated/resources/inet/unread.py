"""Collects unread input that CRIU does not save from a stopped body's sockets.

That is datagrams, connections not yet accepted, and data left in closed connections.  It works on duplicates of the
body's descriptors, and never changes their flags.
"""

import contextlib
import os
import select
import socket
from collections.abc import Iterable, Iterator

from migrated.core.ip_packets import TCP, UDP, Address, datagram
from migrated.linux.poll import readable
from migrated.linux.queues import unread_bytes
from migrated.probe.sockets.state import CLOSED, polled, sockets_of, tcp_state, was_connected
from migrated.resources.inet.addresses import UnacceptedConnection
from migrated.resources.inet.proxy_namespace import normalize_address
from migrated.resources.inet.replacement.tcp_queues import TCP_REPAIR
from migrated.resources.inet.user_sockets import destination_host, set_pktinfo

_DATAGRAM_BYTES = 65535
_ANCILLARY_BYTES = 256
_CHUNK_BYTES = 1 << 20


def take_datagrams(pids: Iterable[int]) -> list[bytes]:
    """Remove the unread datagrams of these processes, and return them as frames that can be delivered again."""
    frames: list[bytes] = []
    for sock in sockets_of(pids, UDP):
        was_enabled = set_pktinfo(sock, wanted=True)
        frames += _datagrams_in(sock)
        set_pktinfo(sock, wanted=was_enabled)
    return frames


def take_unaccepted(pids: Iterable[int]) -> list[UnacceptedConnection]:
    """Remove and return the connections that these processes have not accepted.  No packet is sent to the peers."""
    return [take_connection(*accepted) for accepted in accept_all(pids)]


def accept_all(pids: Iterable[int]) -> Iterator[tuple[socket.socket, Address]]:
    """Accept the connections that wait for these processes.  Yields each with its client's address."""
    for listener in sockets_of(pids, TCP):
        while listener.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN) and readable([listener], 0):
            end, remote = listener.accept()
            yield end, normalize_address(remote)


def take_connection(end: socket.socket, remote: Address, earlier: bytes = b"") -> UnacceptedConnection:
    """Read and close one from `accept_all`, unnoticed by its client.  `earlier`: what was read of it before."""
    with end:
        data, has_ended = read_available(end)
        end.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 1)
        return UnacceptedConnection(normalize_address(end.getsockname()), remote, earlier + data, has_ended)


def unread_after_close(pids: Iterable[int]) -> dict[int, bytes]:
    """The unread data of TCP sockets whose connections were closed in order, by inode.  It is not consumed."""
    found = {}
    for sock in sockets_of(pids, TCP):
        if _has_ended_in_order(sock):
            with contextlib.suppress(OSError):
                data = sock.recv(unread_bytes(sock) + 1, socket.MSG_PEEK | socket.MSG_DONTWAIT)
                found[os.fstat(sock.fileno()).st_ino] = data
    return found


def discard_unread_after_close(sock: socket.socket) -> None:
    """Discard the data left in a closed inherited socket, since the body has read its copy.  Raises OSError."""
    if _has_ended_in_order(sock):
        read_available(sock)


def _has_ended_in_order(sock: socket.socket) -> bool:
    return tcp_state(sock) == CLOSED and was_connected(sock) and not polled(sock, 0) & select.POLLERR


def _datagrams_in(sock: socket.socket) -> Iterator[bytes]:
    host, port = sock.getsockname()[:2]
    while readable([sock], 0):
        try:
            data, ancillary, _, source = sock.recvmsg(_DATAGRAM_BYTES, _ANCILLARY_BYTES, socket.MSG_DONTWAIT)
        except BlockingIOError:
            return
        except OSError:
            continue  # an error report for a datagram sent earlier
        with contextlib.suppress(ValueError):
            yield datagram(
                normalize_address(source), normalize_address((destination_host(ancillary) or host, port)), data
            )


def read_available(end: socket.socket) -> tuple[bytes, bool]:
    """Read without blocking.  Also returns whether the connection has ended."""
    parts = []
    try:
        while part := end.recv(_CHUNK_BYTES, socket.MSG_DONTWAIT):
            parts.append(part)
    except BlockingIOError:
        return b"".join(parts), False
    except OSError:
        pass  # the client has reset the connection
    return b"".join(parts), True
