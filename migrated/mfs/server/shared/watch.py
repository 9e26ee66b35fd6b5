"""Finds each change once, and queues its invalidation for every host that knows the node.

A host's own kernel needs none for what its jobs change, or for a newer state that it is being sent.  The other hosts
do.  A link sends its queue after its replies, at a flush, and at the latest when the periodic check is due.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from dataclasses import dataclass, field

from migrated.linux.fs_syscalls import CREATE, DELETE, MOVED
from migrated.mfs.protocol.fuse_constants import Notify
from migrated.mfs.protocol.fuse_structs import REPLY_HEADER
from migrated.mfs.protocol.fuse_wire import invalidate_attributes, invalidate_pages, invalidated_name
from migrated.mfs.protocol.invalidation_order import InvalidationOrder, number_in
from migrated.mfs.server.attr_leases import Slot
from migrated.mfs.server.dir_lease_table import DirLeaseTable
from migrated.mfs.server.invalidation import MAX_CHANGED_FILES, RENAMED, Invalidator
from migrated.mfs.server.open_file import ServedFile
from migrated.mfs.server.shared.journal import ReplyJournal
from migrated.mfs.server.standing.cached_file import CachedFile
from migrated.mfs.server.standing.leases import StandingLeases
from migrated.mfs.server.standing.order import StandingOrder


@dataclass(slots=True, eq=False)
class HostCache:
    """What one link's host has of the shared tables.  `files`: the open files of its session."""

    number: int
    order: StandingOrder
    dir_leases: DirLeaseTable
    lookups: dict[int, int]
    """Its kernel's lookup counts.  A node stays until all hosts forget it, as the proxy may still have parts of it."""
    files: dict[int, ServedFile] = field(default_factory=dict)
    cached: dict[int, CachedFile] = field(default_factory=dict)
    changed: set[int] = field(default_factory=set)
    """The files whose pages its next lock drops."""
    queue: dict[bytes, None] = field(default_factory=dict)
    """An ordered set, so it stays small while the host is lost."""
    has_news: bool = False


class SharedWatch(Invalidator):
    """`current` is the one of `hosts` whose link has the turn."""

    current: HostCache

    def __init__(self, believed_s: float, leases: StandingLeases, journal: ReplyJournal) -> None:
        super().__init__(believed_s, leases)
        self.hosts: list[HostCache] = []
        self._leases, self._journal = leases, journal
        self.removed.look_up = self._tell_path
        leases.tell_others = self.tell_others

    def tell_others(self, invalidations: bytes) -> None:
        """Queue messages that the current host does not need."""
        self._queue(invalidations, self.current)

    def distribute(self) -> None:
        """Queue the invalidations that have been found so far, and take what they outdate from the journal."""
        if invalidations := super().take() + self._leases.take():
            self._queue(invalidations)

    def take(self) -> bytes:
        self.distribute()
        invalidations = b"".join(self.current.queue)
        self.current.queue.clear()
        return invalidations

    def poll_leases(self) -> None:
        self._add_invalidations(self._leases.poll(now := time.monotonic()))
        if self.removed.is_due(now):
            messages, paths = self.removed.poll(now)
            self.distribute()
            for host in self._queue(messages):
                os.eventfd_write(host.order.asked, 1)  # wakes its link
                for path in paths:
                    host.order.tell_renamed(path)

    def writes(self, node_id: int) -> None:
        super().writes(node_id)
        self.tell_others(invalidate_attributes(node_id))

    def gained(self, node_id: int) -> bytes:
        self.poll()
        invalidations = self.take() + b"".join(map(invalidate_pages, {*self.current.changed, node_id}))
        self.current.changed.clear()
        return invalidations

    def _queue(self, messages: bytes, but: HostCache | None = None) -> set[HostCache]:
        """Returns the hosts that get any.  Each message begins with the id of its node or directory."""
        told = set()
        for code, message in _split(messages):
            node_id = number_in(message)
            if code == Notify.INVAL_ENTRY:
                self._journal.drop_name(invalidated_name(message))
            else:
                self._journal.drop_node(node_id)
            for host in self.hosts:
                if node_id in host.lookups and host is not but:
                    host.queue[message], host.has_news = None, True
                    told.add(host)
        return told

    def _complete(self, order: InvalidationOrder, question: int) -> None:
        self.distribute()
        order.has_taken(is_news=self.current.has_news)
        self.current.has_news = False
        if echo := order.answer(question):
            self.current.queue[echo] = None

    def _amend(self, number: int, mask: int, name: bytes, *, is_own: bool) -> bool:
        for host in self.hosts:
            if host.dir_leases.handle_event(number, mask, name) and not (is_own and host is self.current):
                host.has_news = True
        return False

    def _note_own(self, slot: Slot, mask: int, node_id: int | None) -> None:
        self._mark_changed(node_id)
        invalidations = b"" if node_id is None else invalidate_attributes(node_id)
        if mask & (MOVED | CREATE | DELETE):
            invalidations += invalidate_attributes(slot[0])
            invalidations += b"" if node_id is None else self._leases.expiry.message(*slot, node_id)
            others = [host for host in self.hosts if host is not self.current]
            if not mask & CREATE and any(node_id in host.lookups for host in others):
                self.removed.lost({slot})
            if others and mask & RENAMED == RENAMED:
                self._renamed.append(slot)
        self.tell_others(invalidations)

    def _mark_changed(self, node_id: int | None) -> None:
        for host in self.hosts:
            if node_id is not None and node_id in host.lookups and len(host.changed) < MAX_CHANGED_FILES:
                host.changed.add(node_id)

    def _tell_renamed(self, leases: StandingLeases) -> None:
        for parent, name in self.take_renamed():
            if path := leases.renamed_directory(parent, name):
                self._tell_path(path)

    def _tell_path(self, path: bytes) -> None:
        for host in self.hosts:
            host.order.tell_renamed(path)

    def _forget(self, node_id: int) -> None:
        super()._forget(node_id)
        self._journal.drop_node(node_id)
        for host in self.hosts:
            host.lookups.pop(node_id, None)
            host.cached.pop(node_id, None)
            host.changed.discard(node_id)


def _split(messages: bytes) -> Iterator[tuple[int, bytes]]:
    at = 0
    while at < len(messages):
        length, code, _ = REPLY_HEADER.unpack(messages, at)
        yield code, messages[at : at + length]
        at += length
