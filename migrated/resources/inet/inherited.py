"""The sockets that a tree had open when it left home.  The deputies keep them, and the shim holds duplicates."""

import contextlib
import os
import socket
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field

from migrated.core.errors import ProcessGone
from migrated.core.ip_packets import UDP
from migrated.core.reasons.staying import Why
from migrated.linux.socket_options import Option, read_options, set_options
from migrated.probe.maps import read_status
from migrated.probe.other_holders import held_elsewhere
from migrated.probe.sockets.state import OpenSocket, copy_socket, describe, is_for_connection
from migrated.probe.tree import Survey
from migrated.resources.inet.proxy_namespace import normalize_address
from migrated.resources.inet.user_sockets import pktinfo_and_recverr
from omprotocol.reason import Reason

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
        """Have a connection pass data on at once.  The body's own socket holds it back now."""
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


def shared_reasons(sockets: Iterable[InheritedSocket]) -> list[Reason]:
    """The proxy's buffers would let the other holders' output on a connection overtake that of the body."""
    shared = (kept for kept in sockets if kept.is_shared and is_for_connection(kept.sock))
    return [Why.SHARED_CONNECTION(fd=min(map(min, kept.numbers.values()))) for kept in shared]


def is_shared_socket(tid: int, fd: int, ports: Collection[tuple[int, str, int]]) -> bool:
    """On the host: whether processes at home share the socket at this descriptor.

    `ports`: protocol, host and port of all shared sockets.
    """
    with contextlib.suppress(OSError, ProcessGone):  # it is no socket, or not open
        with copy_socket(int(read_status(tid)["Tgid"]), fd) as sock:
            if (found := describe(sock)) is not None and (found.protocol == UDP or not found.remote[1]):
                return bool(found.local[1]) and (found.protocol, *normalize_address(found.local)) in ports
    return False
