"""The sockets that a tree had open when it left home.  The deputies keep them, and the shim holds duplicates."""

import contextlib
import os
import socket
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field

from migrated.core.errors import ProcessGone
from migrated.core.ip_packets import UDP, Address
from migrated.linux.socket_options import Option, read_options, set_options
from migrated.probe.fds import socket_links
from migrated.probe.maps import read_status
from migrated.probe.other_holders import held_elsewhere
from migrated.probe.sockets.state import OpenSocket, copy_socket, describe
from migrated.probe.tree import Survey
from migrated.relay.ends import Post
from migrated.resources.inet.messages import SharedConnectionClosed
from migrated.resources.inet.proxy_namespace import normalize_address
from migrated.resources.inet.replacement.tcp_queues import is_shut
from migrated.resources.inet.user_sockets import pktinfo_and_recverr

_THRESHOLDS = ((socket.SOL_SOCKET, socket.SO_RCVLOWAT), (socket.IPPROTO_TCP, socket.TCP_CORK))


@dataclass
class InheritedSocket:
    """The shim's duplicate of one such socket.

    `numbers`: its descriptors in each process of the tree, by PID.  `is_shared`: processes outside the tree have it
    too, so its input may be for them.  `options`: its options at departure.
    `told_arrivals`, `told_errors`: the process's own settings of IP_PKTINFO and IP_RECVERR, which the proxy overrides.
    """

    found: OpenSocket
    sock: socket.socket
    numbers: dict[int, list[int]] = field(default_factory=dict)
    is_shared: bool = False
    was_used: bool = False
    told_arrivals: bool = False
    told_errors: bool = False
    options: list[Option] = field(default_factory=list)

    def clear_thresholds(self) -> None:
        """Have a connection pass data on at once, unless it is shared.  The body's own socket holds it back now."""
        if not self.is_shared:
            before, self.options = self.options, [one for one in self.options if one[:2] not in _THRESHOLDS]
            set_options(self.sock, self.options, before)

    def apply_options(self, options: list[Option]) -> None:
        """Apply those of the body's `options` that it has changed while away.  Raises OSError."""
        set_options(self.sock, options, before=self.options)
        if self.found.protocol == UDP:
            self.told_arrivals, self.told_errors = pktinfo_and_recverr(self.sock.family, options)


def take_sockets(found: Survey) -> list[InheritedSocket]:
    """Duplicate the TCP and UDP sockets of a frozen tree.  Raises OSError if a process is gone."""
    taken: dict[int, InheritedSocket] = {}
    others: set[int] = set()
    for one in found.all_processes:
        for entry in one.descriptors:
            if entry.kind != "socket" or entry.inode in others:
                continue
            if entry.inode not in taken:
                sock = copy_socket(one.facts.pid, entry.fd)
                what = describe(sock)
                if what is None:
                    sock.close()
                    others.add(entry.inode)
                    continue
                taken[entry.inode] = InheritedSocket(what, sock, options=read_options(sock))
            taken[entry.inode].numbers.setdefault(one.facts.pid, []).append(entry.fd)
    if taken:
        pids = {one.facts.pid for one in found.all_processes} | {os.getpid()}
        shared = held_elsewhere(pids, {f"socket:[{inode}]" for inode in taken})
        for inode, kept in taken.items():
            kept.is_shared = f"socket:[{inode}]" in shared
    return list(taken.values())


def is_shared_socket(tid: int, fd: int, ports: Collection[tuple[int, str, int]], connections: Collection[str]) -> bool:
    """On the host: whether processes at home share the socket at this descriptor.

    `ports`: protocol, host and port of all shared sockets.  `connections`: the links of those that are TCP connections.
    """
    with contextlib.suppress(OSError, ProcessGone):  # it is no socket, or not open
        with copy_socket(int(read_status(tid)["Tgid"]), fd) as sock:
            if (found := describe(sock)) is not None and (found.protocol == UDP or not found.remote[1]):
                return bool(found.local[1]) and (found.protocol, *normalize_address(found.local)) in ports
        return os.readlink(f"/proc/{tid}/fd/{fd}") in connections
    return False


class SharedConnections:
    """On the host: tells a close of a TCP connection that processes at home share from a shutdown.

    Both send a FIN, but only a shutdown may end the connection for those processes.  So the guest shim keeps the socket
    open until the tree has closed it, and tells home before the FIN is sent.  `ends`: local and remote addresses.
    """

    def __init__(self, ends: Collection[tuple[Address, Address]], post: Post) -> None:
        self._ends, self._post = ends, post
        self.held: dict[str, tuple[socket.socket, tuple[Address, Address]]] = {}

    def hold(self, pids: Iterable[int]) -> None:
        """Duplicate the sockets of the restored tree.  Raises OSError."""
        holders = {link: (pid, fd) for pid in pids for link, fd in socket_links(pid).items()} if self._ends else {}
        for link, holder in holders.items():
            sock = copy_socket(*holder)
            found = describe(sock)
            ends = found and (normalize_address(found.local), normalize_address(found.remote))
            if ends and ends in self._ends:
                self.held[link] = sock, ends
            else:
                sock.close()

    def report_closed(self, pids: Iterable[int]) -> None:
        """Tell home of those that these processes no longer have, and close them."""
        for link in self.held.keys() - {link for pid in pids if self.held for link in socket_links(pid)}:
            sock, ends = self.held.pop(link)
            if not is_shut(sock):  # its FIN may still be on its way
                self._post(SharedConnectionClosed(*ends))
            sock.close()

    def close(self) -> None:
        """Drop the duplicates."""
        while self.held:
            self.held.popitem()[1][0].close()
