"""Which unix sockets of a tree are relayed, which move with it, and which keep it at home."""

import socket

from migrated.core.reasons.staying import Why
from migrated.probe.fds import Descriptor
from migrated.probe.other_holders import held_elsewhere
from migrated.probe.sockets.pending_connects import has_transient_socket
from migrated.probe.sockets.state import unix_reasons
from migrated.probe.sockets.unix_diag import UnixSocket
from migrated.probe.tree import Survey
from migrated.resources.interface.check import Check, Tables
from migrated.resources.unix.classify import (
    internal_sockets,
    known_sockets,
    lost_name_reasons,
    sent_reasons,
    unrelayed_reasons,
    with_external_sockets,
)
from migrated.resources.unix.details import has_abstract_name, relay_reasons
from omprotocol.reason import Reason


class UnixCheck(Check):
    def __init__(self, pids: set[int]) -> None:
        super().__init__(pids)
        self._known: dict[int, UnixSocket] = {}
        self._pairs: set[int] = set()
        """Inodes of the sockets of which only the tree holds both ends.  They go along in the images."""

    def classify(self, tables: Tables) -> Tables:
        everything = [entry for table in tables.values() for entry in table]
        self._known = known = known_sockets(everything)
        pairs = internal_sockets(everything, known)
        shared = held_elsewhere(self.pids, {f"socket:[{inode}]" for inode in pairs}) if pairs else set()
        staying = {inode for inode in pairs if f"socket:[{inode}]" in shared}  # a fork has inherited an end
        self._pairs = pairs - staying - {known[inode].peer for inode in staying}
        return {pid: with_external_sockets(table, known, self._pairs) for pid, table in tables.items()}

    def descriptor_reasons(self, pid: int, entry: Descriptor) -> list[Reason] | None:
        reasons = unrelayed_reasons(entry, self._known)
        if entry.kind == "unix":
            reasons += (
                unix_reasons(pid, entry.fd) + relay_reasons(pid, entry.fd) + sent_reasons(pid, entry, self._known)
            )
        if reasons or entry.kind == "unix":
            return reasons
        if entry.kind != "socket" or entry.inode not in self._pairs:
            return None
        if self._known[entry.inode].type == socket.SOCK_SEQPACKET:  # see empty_packets.py
            return [Why.PACKET_PAIR()]
        is_abstract = has_abstract_name(pid, entry.fd)
        return [Why.ABSTRACT_SELF_CONNECTION(fd=entry.fd)] if is_abstract else []

    def is_unsettled(self) -> bool:
        return has_transient_socket(self.pids)

    def tree_reasons(self, tree: list[Survey]) -> list[Reason]:
        return [reason for one in (tree if self._known else ()) for reason in lost_name_reasons(one.facts.pid)]

    def acquired_reasons(self, pid: int) -> list[Reason]:
        return lost_name_reasons(pid)
