"""On the host: describes a stopped body's TCP connections, so that home can replace them (new_connections.py)."""

import socket
from collections.abc import Container, Iterable
from ipaddress import ip_address
from typing import Final

from migrated.core.ip_packets import TCP, Address
from migrated.linux.queues import unsent_bytes
from migrated.probe.fds import socket_links
from migrated.probe.sockets.inet_diag import InetSocket
from migrated.probe.sockets.state import CLOSED, OpenSocket, copy_socket, describe, is_reset, was_connected
from migrated.resources.inet.messages import ConnectionEnd, PeerPlace
from migrated.resources.inet.proxy_namespace import normalize_address
from migrated.resources.inet.replacement.tcp_queues import is_shut, read_received, read_sent
from migrated.resources.inet.shortcuts import Direction

_ESTABLISHED: Final = 1


def connection_ends(
    pids: Iterable[int], inside: Container[Direction], listed: list[InetSocket], callers: Container[str]
) -> dict[str, ConnectionEnd]:
    """The ends that can be replaced, by their /proc/PID/fd link.  Raises OSError.

    `inside`: the connections that the body has with itself.  `listed`: all sockets of its network namespace.
    `callers`: the links of the clients in `ConnectionEnds.own_calls`.
    """
    holders = {link: (pid, fd) for pid in pids for link, fd in socket_links(pid).items()}
    connected = {link: found for link, holder in holders.items() if (found := _connected(*holder)) is not None}
    links = {_addresses(found): link for link, found in connected.items()}
    unowned = {_addresses(one): one for one in listed if one.protocol == TCP and not one.inode}
    ends = {}
    for link, found in connected.items():
        near, far = _addresses(found)
        with copy_socket(*holders[link]) as sock:
            if link in callers:
                end: ConnectionEnd | None = ConnectionEnd(found, PeerPlace.UNACCEPTED)
            elif not far[1]:
                end = _without_peer(sock, found, None)
            elif (ip_address(near[0]).packed, near[1], ip_address(far[0]).packed, far[1]) not in inside:
                end = _with_home(sock, found)
            elif (other := links.get((far, near))) is not None:
                with copy_socket(*holders[other]) as peer:
                    end = _with_itself(sock, found, peer, other)
            else:
                end = _without_peer(sock, found, unowned.get((far, near)))
        if end is not None:
            ends[link] = end
    return ends


def _connected(pid: int, fd: int) -> OpenSocket | None:
    """The description of a TCP socket that is or was connected."""
    with copy_socket(pid, fd) as sock:
        if (found := describe(sock)) is None or found.protocol != TCP:
            return None
        return found if found.remote[1] or (found.state == CLOSED and was_connected(sock)) else None


def _addresses(found: OpenSocket | InetSocket) -> tuple[Address, Address]:
    return normalize_address(found.local), normalize_address(found.remote)


def _with_home(sock: socket.socket, found: OpenSocket) -> ConnectionEnd | None:
    if unsent_bytes(sock):  # home takes it soon
        return None
    return ConnectionEnd(found, PeerPlace.HOME, read_received(sock), is_shut(sock))


def _with_itself(sock: socket.socket, found: OpenSocket, peer: socket.socket, link: str) -> ConnectionEnd | None:
    sent = read_sent(peer)  # first, since data may be passing from that queue to the other
    received = read_received(sock)
    if (lacked := sent.lacked_by(received)) is None:
        return None
    return ConnectionEnd(found, PeerPlace.TREE, received._replace(data=received.data + lacked), is_shut(sock), link)


def _without_peer(sock: socket.socket, found: OpenSocket, peer: InetSocket | None) -> ConnectionEnd | None:
    """No process has the other end, so its queues cannot be read."""
    received = read_received(sock)
    if received.has_ended:
        return ConnectionEnd(found, PeerPlace.CLOSED, received, is_shut(sock), is_reset=is_reset(sock))
    is_new = peer is not None and peer.state == found.state == _ESTABLISHED and not (peer.unread or unsent_bytes(sock))
    return ConnectionEnd(found, PeerPlace.UNACCEPTED) if is_new else None
