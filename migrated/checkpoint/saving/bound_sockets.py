"""Reads the sockets of a frozen job that have addresses: TCP, UDP, and unix sockets with a name.  Needs root.

A listener can be saved, and so can a connection of which no other process has an end.  Reading changes nothing.
Socket pairs without names are left to `resources/unix/internal.py`.
"""

import contextlib
import fcntl
import os
import select
import socket
from collections.abc import Container, Iterable
from functools import cached_property
from ipaddress import ip_address
from pathlib import Path, PurePath
from typing import Final

from migrated.checkpoint.file.channels import SavedSocket, SocketFile
from migrated.checkpoint.saving.obstacles import Unsavable
from migrated.core.deleted_suffix import DELETED
from migrated.core.ip_packets import TCP, UDP, Address
from migrated.core.refusals import listed
from migrated.linux.socket_options import RESET_AT_CLOSE, read_options
from migrated.probe.fds import socket_links
from migrated.probe.other_holders import descriptors_elsewhere, identity
from migrated.probe.sockets.inet_diag import inet_sockets, open_diag
from migrated.probe.sockets.peek import peek_queue
from migrated.probe.sockets.state import copy_socket, has_peer, polled, sockets_of, was_connected
from migrated.probe.sockets.unix_diag import ENDS_SENDING, OPEN_FILE, UnixSocket, unix_sockets
from migrated.resources.inet.proxy_namespace import normalize_address
from migrated.resources.inet.replacement.new_listeners import backlog_of
from migrated.resources.inet.replacement.tcp_queues import is_shut, read_received, read_sent
from migrated.resources.inet.uncarried import uncarried_reasons

_SO_NETNS_COOKIE: Final = 71
_REFILLED_SHARE: Final = 0.75
"""A user can fill this share of the largest TCP buffers of a new connection.  About nine tenths usually fit."""


def capture_sockets(pids: list[int], outer_links: Container[str]) -> list[SavedSocket]:
    """Describe the sockets of these processes, except for `outer_links`.  Raises Unsavable, OSError."""
    if reasons := uncarried_reasons(pids):
        raise Unsavable(listed(reasons))
    holders = {link: (pid, fd) for pid in pids for link, fd in socket_links(pid).items() if link not in outer_links}
    reader = _SocketReader(holders)
    found = list(filter(None, map(reader.read, holders)))
    for link, (other, _) in descriptors_elsewhere(set(pids), {one.link for one in found}) if found else ():
        raise reader.refusal(link, f"a socket that process {other} outside the job has too")
    return found


def reset_connections_at_close(pids: Iterable[int]) -> None:
    """For a saved job that is about to be killed.  An orderly close would keep its ports busy for a minute."""
    for sock in sockets_of(pids, TCP):
        sock.setsockopt(*RESET_AT_CLOSE)


class _SocketReader:
    """`holders`: for the link of each of the job's sockets, a PID and a descriptor."""

    def __init__(self, holders: dict[str, tuple[int, int]]) -> None:
        self._holders = holders

    def read(self, link: str) -> SavedSocket | None:
        """None for a unix socket that has no name, and no peer with a name."""
        with copy_socket(*self._holders[link]) as sock:
            saved = SavedSocket(link, int(sock.family), int(sock.type), _address_of(sock), read_options(sock))
            if sock.family == socket.AF_UNIX:
                if (one := self._unix.get(link)) is None:
                    return None
                peer = self._unix.get(_link_of(one.peer))
                if not one.name and not (peer and peer.name):
                    return None
                self._read_unix(sock, saved, one, peer)
            elif sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
                saved.backlog = backlog_of(sock)
            elif sock.type == socket.SOCK_DGRAM:
                self._read_udp(sock, saved)
            elif has_peer(sock) or was_connected(sock):
                self._read_connection(sock, saved)
            self._refuse_pending_events(sock, saved)
            return saved

    def refusal(self, link: str, what: str) -> Unsavable:
        pid, fd = self._holders[link]
        return Unsavable(f"descriptor {fd} of process {pid} is {what}")

    def _refuse_pending_events(self, sock: socket.socket, saved: SavedSocket) -> None:
        """These could not be read without taking them from the job."""
        events = polled(sock, select.POLLIN | select.POLLPRI)
        if events & (select.POLLERR | select.POLLPRI):
            raise self.refusal(saved.link, "a socket with an error or urgent data that the job has not read yet")
        if events & select.POLLIN and saved.backlog is not None:
            kind = "unix" if saved.family == socket.AF_UNIX else "network"
            raise self.refusal(saved.link, f"a {kind} socket with a connection that the job has not accepted yet")
        if events & select.POLLIN and saved.type == socket.SOCK_DGRAM:
            raise self.refusal(saved.link, "a socket with datagrams that the job has not read yet")

    def _read_unix(self, sock: socket.socket, saved: SavedSocket, one: UnixSocket, peer: UnixSocket | None) -> None:
        saved.file, saved.shutdown = self._file_of(saved.link), one.shutdown
        if one.listens:
            saved.backlog = one.backlog
        elif has_peer(sock):
            saved.peer = _link_of(one.peer) if one.peer else ""
            if saved.peer and saved.peer not in self._holders:
                raise self.refusal(saved.link, "a socket that leads out of the job")
            if sock.type != socket.SOCK_DGRAM:
                saved.unread, has_descriptors = peek_queue(sock)
                if has_descriptors:
                    raise self.refusal(saved.link, "a socket with descriptors that the job has not received yet")
            elif not (peer and peer.peer in (0, one.inode) and self._has_reachable_name(saved.peer)):
                raise self.refusal(saved.link, "a datagram socket that could not be connected to its peer again")

    def _has_reachable_name(self, link: str) -> bool:
        return not file.is_deleted if (file := self._file_of(link)) else bool(self._unix[link].name)

    def _file_of(self, link: str) -> SocketFile | None:
        if not (name := os.fsdecode(self._unix[link].name)) or name.startswith("\0"):
            return None
        with copy_socket(*self._holders[link]) as sock, contextlib.ExitStack() as opened:
            opened.callback(os.close, fd := fcntl.ioctl(sock, OPEN_FILE))
            status, path = os.fstat(fd), os.readlink(f"/proc/self/fd/{fd}").removesuffix(DELETED)
        directory = "/" if os.path.isabs(name) else path.removesuffix(str(PurePath(name)))
        if status.st_nlink and identity(os.path.join(directory, name)) != (status.st_dev, status.st_ino):
            raise self.refusal(link, f"the socket {name}, which has been renamed")
        return SocketFile(directory, status.st_mode & 0o777, is_deleted=not status.st_nlink)

    def _read_udp(self, sock: socket.socket, saved: SavedSocket) -> None:
        if has_peer(sock):
            saved.remote = sock.getpeername()[:2]
            if not _has_local_peer(sock) or sock.getpeername()[1] not in self._udp_ports:
                raise self._leads_outside(sock, saved)

    def _read_connection(self, sock: socket.socket, saved: SavedSocket) -> None:
        saved.peer, saved.shutdown = "", ENDS_SENDING if is_shut(sock) else 0
        if has_peer(sock):
            namespace, local, remote = _connection_of(sock)
            saved.remote, saved.peer = sock.getpeername()[:2], self._connections.get((namespace, remote, local), "")
        if saved.peer:
            with copy_socket(*self._holders[saved.peer]) as peer:
                sent = read_sent(peer)  # first, since data may be passing from that queue to the other
            lacked = sent.lacked_by(received := read_received(sock))
        else:
            received, lacked = read_received(sock), b""
            if has_peer(sock) and not (received.has_ended and self._is_peer_closed(sock)):
                raise self._leads_outside(sock, saved)
        if lacked is None or len(received.data) + len(lacked) > _refilled_bytes_max():
            raise self.refusal(saved.link, "a connection with more unread data than a restart could put back")
        saved.unread = [received.data + lacked]

    def _is_peer_closed(self, sock: socket.socket) -> bool:
        """A peer that has only shut down its sending side may still wait for an answer."""
        _, local, remote = _connection_of(sock)
        return _has_local_peer(sock) and (remote, local) not in self._open_on_node

    def _leads_outside(self, sock: socket.socket, saved: SavedSocket) -> Unsavable:
        host, port = normalize_address(sock.getpeername())
        return self.refusal(saved.link, f"a network socket that leads out of the job, to port {port} of {host}")

    @cached_property
    def _unix(self) -> dict[str, UnixSocket]:
        return {_link_of(inode): one for inode, one in unix_sockets().items()}

    @cached_property
    def _connections(self) -> dict[tuple[bytes, Address, Address], str]:
        sockets = sockets_of({pid for pid, _ in self._holders.values()}, TCP)
        return {_connection_of(sock): _link_of(os.fstat(sock.fileno()).st_ino) for sock in sockets if has_peer(sock)}

    @cached_property
    def _udp_ports(self) -> set[int]:
        return {sock.getsockname()[1] for sock in sockets_of({pid for pid, _ in self._holders.values()}, UDP)}

    @cached_property
    def _open_on_node(self) -> set[tuple[Address, Address]]:
        with open_diag() as diag:
            held = [one for one in inet_sockets(diag, connections=True) if one.protocol == TCP and one.inode]
        return {(normalize_address(one.local), normalize_address(one.remote)) for one in held}


def _link_of(inode: int) -> str:
    return f"socket:[{inode}]"


def _address_of(sock: socket.socket) -> bytes | Address:
    name = sock.getsockname()
    return os.fsencode(name) if sock.family == socket.AF_UNIX else (name[0], name[1])


def _connection_of(sock: socket.socket) -> tuple[bytes, Address, Address]:
    """Its network namespace, which may be a private one after a return home, and its local and remote address."""
    namespace = sock.getsockopt(socket.SOL_SOCKET, _SO_NETNS_COOKIE, 8)
    return namespace, normalize_address(sock.getsockname()), normalize_address(sock.getpeername())


def _has_local_peer(sock: socket.socket) -> bool:
    _, (own_host, _), (host, _) = _connection_of(sock)
    return host == own_host or ip_address(host).is_loopback


def _refilled_bytes_max() -> float:
    settings = (Path("/proc/sys/net/ipv4", name).read_text() for name in ("tcp_rmem", "tcp_wmem"))
    return _REFILLED_SHARE * sum(int(setting.split()[-1]) for setting in settings)
