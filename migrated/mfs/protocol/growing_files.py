"""Finds the reads that could miss what others have appended to a file, so that their job comes home first.  Pure.

A read asks for the size, and then uses the size that the kernel has.  The kernel ignores the reply if another thread's
write or older reply takes effect in between (fuse_change_attributes in fs/fuse/inode.c), and tells nobody.

So the file server counts how often others have made a file grow, and puts that count into the unused field of its reply
to a read's GETATTR.  A new count is unsafe if another thread has lately written the file or been told a smaller size.
"""

import struct
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_structs import ATTR_HEAD, ENTRY_HEAD
from migrated.mfs.protocol.fuse_wire import REPLY_HEADER_BYTES
from omprotocol.bounded_dict import BoundedDict

ACTION: Final = b"use a file that grows at home, in several threads or processes at once"
_PERIOD_S: Final = 1.0
"""A thread that has got its reply is taken to run again within this time."""
_FILES_MAX: Final = 4096
_WRITTEN: Final = -1
_GROWTHS: Final = struct.Struct(f"={ATTR_HEAD.size - 4}xI")
_SIZE: Final = {
    Opcode.LOOKUP: struct.Struct(f"={ENTRY_HEAD.size}x8xQ"),
    Opcode.GETATTR: struct.Struct(f"={ATTR_HEAD.size}x8xQ"),
    Opcode.STATX: struct.Struct("=72xQ"),
}
TELL_SIZE: Final = frozenset(_SIZE)


def with_growths(attr_out: bytes, growths: int) -> bytes:
    """In the server: add the count to the body of a reply to GETATTR."""
    return attr_out[: _GROWTHS.size - 4] + (growths % (1 << 32)).to_bytes(4, "little") + attr_out[_GROWTHS.size :]


@dataclass(slots=True)
class _Uses:
    """Of one file in one period.  `sizes`: the least that each thread was told.  `readers` have met a new count."""

    sizes: dict[int, int] = field(default_factory=dict)
    readers: set[int] = field(default_factory=set)


class GrowingFiles:
    """The proxy's side.  Threads have their IDs in the jail, and `now` is in monotonic seconds."""

    def __init__(self, has_ended: Callable[[int], bool] = lambda thread: False) -> None:
        self._has_ended = has_ended
        self._growths: BoundedDict[int, int] = BoundedDict(_FILES_MAX)
        self._current: dict[int, _Uses] = {}
        self._previous: dict[int, _Uses] = {}
        self._until_s = 0.0

    def forget_ended(self, node_id: int, thread: int) -> None:
        """Call this when a GETATTR of `thread` arrives.  The replies to threads that have ended cannot cross it."""
        for uses in filter(None, (self._current.get(node_id), self._previous.get(node_id))):
            for other in [other for other in uses.sizes if other != thread and self._has_ended(other)]:
                del uses.sizes[other]
                uses.readers.discard(other)

    def allows_write(self, node_id: int, thread: int, now: float) -> bool:
        """Whether a WRITE may be answered."""
        uses = self._uses(node_id, now)
        if any(reader != thread and not self._has_ended(reader) for one in uses for reader in one.readers):
            return False
        uses[0].sizes[thread] = _WRITTEN
        return True

    def allows_reply(self, opcode: int, node_id: int, thread: int, reply: memoryview, now: float) -> bool:
        """Whether the kernel may get this reply to a request in TELL_SIZE.  `node_id`: the file that it describes."""
        if len(body := reply[REPLY_HEADER_BYTES:]) < _SIZE[opcode].size:  # an error
            return True
        (size,), uses = _SIZE[opcode].unpack_from(body), self._uses(node_id, now)
        growths = _GROWTHS.unpack_from(body)[0] if opcode == Opcode.GETATTR else 0
        is_new = growths not in (0, self._growths.get(node_id))
        if is_new or (growths and any(one.readers for one in uses)):
            if any(other != thread and told < size for one in uses for other, told in one.sizes.items()):
                return False
            if is_new:
                self._growths[node_id] = growths
                uses[0].readers.add(thread)
        uses[0].sizes[thread] = min(size, uses[0].sizes.get(thread, size))
        return True

    def _uses(self, node_id: int, now: float) -> list[_Uses]:
        """Those of the current period, and of the previous period if it has any."""
        if now >= self._until_s:
            self._previous = self._current if now < self._until_s + _PERIOD_S else {}
            self._current, self._until_s = {}, now + _PERIOD_S
        if (current := self._current.get(node_id)) is None:
            current = self._current[node_id] = _Uses()
        return [current, self._previous[node_id]] if node_id in self._previous else [current]
