"""The replies that home has pushed to a compiler jail's proxy, and for which the kernel has yet to ask.  Pure.

Home treats them as cached by the kernel, so they end with the same invalidations.  It also counts each entry as a
lookup, so the proxy sends a FORGET for one that it drops.  `now` is in monotonic seconds.
"""

from typing import Final

from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_structs import ENTRY_HEAD
from migrated.mfs.protocol.fuse_wire import FORGETS_MAX, changed_slots, forget_once, name_at

_ENTRIES_MAX: Final = 4096
_Slot = tuple[int, bytes]


def slots_of(opcode: int, node_id: int, body: memoryview) -> list[_Slot]:
    """The directories and names that a request looks up, makes or removes."""
    if opcode == Opcode.LOOKUP:
        return [(node_id, name_at(body)[0])]
    return list(changed_slots(opcode, node_id, body))


class PushedReplies:
    """An entry is the body of a reply to LOOKUP."""

    def __init__(self) -> None:
        self.directories: dict[int, tuple[float, bytes]] = {}
        """The end of a directory's lease, and its attributes."""
        self._entries: dict[_Slot, tuple[float, bytes]] = {}
        self._slots: dict[int, _Slot] = {}
        self._unused: list[int] = []

    def add_entry(self, slot: _Slot, entry: bytes, now: float) -> None:
        """Call `drop_node` for its node first."""
        self.drop_name(slot)
        if len(self._entries) >= _ENTRIES_MAX:
            self.drop_name(next(iter(self._entries)))
        self._entries[slot] = now, entry
        if node_id := ENTRY_HEAD.unpack(entry).nodeid:
            self._slots[node_id] = slot

    def take_entry(self, slot: _Slot, now: float) -> bytes:
        """The entry with what is left of its leases, once; empty if there is none."""
        if slot not in self._entries:
            return b""
        since_s, entry = self._entries[slot]
        head, age_s = ENTRY_HEAD.unpack(entry), int(now - since_s) + 1
        if head.entry_valid <= age_s:
            self.drop_name(slot)
            return b""
        del self._entries[slot]
        self._slots.pop(head.nodeid, None)
        head = head._replace(entry_valid=head.entry_valid - age_s, attr_valid=max(0, head.attr_valid - age_s))
        return ENTRY_HEAD.pack(*head) + entry[ENTRY_HEAD.size :]

    def drop_name(self, slot: _Slot) -> None:
        """The name may have changed."""
        if (pushed := self._entries.pop(slot, None)) and (node_id := ENTRY_HEAD.unpack(pushed[1]).nodeid):
            del self._slots[node_id]
            self._unused.append(node_id)

    def drop_node(self, node_id: int) -> None:
        """The file or directory may have changed."""
        self.directories.pop(node_id, None)
        if (slot := self._slots.get(node_id)) is not None:
            self.drop_name(slot)

    def has_unused(self) -> bool:
        """Whether `give_back` has a request."""
        return bool(self._unused)

    def give_back(self) -> bytes:
        """The BATCH_FORGET for dropped entries."""
        some, self._unused = self._unused[:FORGETS_MAX], self._unused[FORGETS_MAX:]
        return forget_once(some)
