"""Tells the inotify events of a job's own request from those of a process at home in the same moment.  Pure.

An event does not say who has caused it.  But a request causes one event of one kind for each name that it changes.
Events for attributes cannot be counted, so the caller compares the file with what the host has been told.
"""

from typing import Final

from migrated.linux.fs_syscalls import CREATE, DELETE, MOVED
from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.inode import Inode
from migrated.mfs.server.caching.attr_leases import Slot

NAME_EVENTS: Final = CREATE | DELETE | MOVED
_EVENTS: Final[dict[int, int]] = {
    Opcode.UNLINK: DELETE,
    Opcode.RMDIR: DELETE,
    Opcode.RENAME: MOVED,
    Opcode.RENAME2: MOVED,
}


class OwnChange:
    """A request that has succeeded, with its node and the names that it has made or removed.  By default, none."""

    def __init__(self, opcode: int = 0, node_id: int = 0, slots: tuple[Slot, ...] = ()) -> None:
        self._node_id, self._slots = node_id, slots
        self._unreported, self._event = set(slots), _EVENTS.get(opcode, CREATE)
        self.tells_ctime = opcode in (Opcode.SETATTR, Opcode.LINK)
        """Whether its reply has the new ctime and count of links.  Otherwise the kernel asks for them."""

    def takes(self, slot: Slot, node_id: int | None, mask: int) -> bool:
        """Whether it may have caused this event of a directory.  Call this once for each event, in their order."""
        if not mask & NAME_EVENTS:
            return node_id == self._node_id or slot in self._slots
        if is_own := bool(mask & self._event) and slot in self._unreported:
            self._unreported.remove(slot)
        return is_own

    def concerns(self, file: Inode, mask: int) -> bool:
        """Whether it may have caused this event of a file's own watch."""
        is_named = any(name == file.name for _, name in self._slots)
        return not mask & NAME_EVENTS and (file.id == self._node_id or is_named)


NO_CHANGE: Final = OwnChange()
