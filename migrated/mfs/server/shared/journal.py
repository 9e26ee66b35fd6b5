"""The finished replies to the lookups that other hosts are likely to need too (see standing/pushes).  Pure.

A reply leaves the journal when its name or node is invalidated or forgotten, and the oldest when all links have had it
or there are too many.  `now` is in monotonic seconds.
"""

from __future__ import annotations

import itertools
from dataclasses import dataclass, field
from typing import Final

from migrated.mfs.server.attr_leases import MISSING, Slot
from migrated.mfs.server.standing.cached_file import CachedFile

ENTRIES_MAX, BYTES_MAX = 4096, 32 << 20
KEPT_S: Final = 60.0
"""What all links have had stays this long, since the hosts of a build join one after another."""


@dataclass(slots=True)
class JournalEntry:
    """`messages` give a proxy the name `slot` for `lease_s`.  `node_id` can be MISSING.

    `is_system`: every compiler is likely to need it, wherever it works.  `file`: what a host then has of a regular
    file, which `includes` further names.  `links`: the numbers of those that have had it.
    """

    slot: Slot
    node_id: int
    lease_s: int
    messages: bytes
    is_system: bool = False
    file: CachedFile | None = None
    includes: list[Slot] = field(default_factory=list)
    links: set[int] = field(default_factory=set)
    position: int = 0
    added_s: float = 0.0


class ReplyJournal:
    """Has at most one entry for a name, and one for a node."""

    def __init__(self) -> None:
        self._entries: dict[Slot, JournalEntry] = {}
        self._slots: dict[int, Slot] = {}
        self._positions = itertools.count(1)
        self._bytes = 0

    def add(self, entry: JournalEntry, now: float) -> None:
        """Sets its position and time."""
        self.drop_name(entry.slot)
        self.drop_node(entry.node_id)
        entry.position, entry.added_s = next(self._positions), now
        self._entries[entry.slot] = entry
        if entry.node_id != MISSING:
            self._slots[entry.node_id] = entry.slot
        self._bytes += len(entry.messages)
        while len(self._entries) > ENTRIES_MAX or self._bytes > BYTES_MAX:
            self.drop_name(next(iter(self._entries)))

    def get(self, slot: Slot) -> JournalEntry | None:
        """The entry for this name."""
        return self._entries.get(slot)

    def after(self, position: int) -> list[JournalEntry]:
        """The later entries, the oldest first."""
        return list(itertools.takewhile(lambda one: one.position > position, reversed(self._entries.values())))[::-1]

    def drop_delivered(self, links: set[int], now: float) -> None:
        """Drop the oldest entries, as far as all of `links` have had them."""
        while (oldest := next(iter(self._entries.values()), None)) and now > oldest.added_s + KEPT_S:
            if not links <= oldest.links:
                return
            self.drop_name(oldest.slot)

    def drop_name(self, slot: Slot) -> None:
        """The name may have changed."""
        if (entry := self._entries.pop(slot, None)) is not None:
            self._slots.pop(entry.node_id, None)
            self._bytes -= len(entry.messages)

    def drop_node(self, node_id: int) -> None:
        """The file or directory may have changed."""
        if (slot := self._slots.get(node_id)) is not None:
            self.drop_name(slot)
