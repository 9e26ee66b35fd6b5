"""Lets a read find what others have appended to a file, although the host's kernel may ignore the new size.  Pure.

A read asks for the size, as fstat(2) does before an mmap(2), and then uses the size that the kernel has.  The kernel
ignores the reply if anything else has touched the inode in between (fuse_change_attributes in fs/fuse/inode.c), such
as an invalidation, a removal or a listing.  But it always takes a greater size from a notification that stores a byte.

So the file server counts how often others have made an open file grow.  It puts that count and the file's last byte
into an unused field of its replies.  For a new count, the proxy first drops the pages and stores that byte.

Another thread's write could be undone by that byte, and the kernel takes even an outdated size from the reply to its
SETATTR or LINK.  So a job is recalled if such a change comes close to the read of a new size.

The kernel shows new attributes to all threads before it has dropped the old pages.  So each reply with the count waits
for the proxy's drops, and no reply to another request lets the kernel cache the attributes of such a file.  The same
holds for a file that others have only overwritten.  Its count is 0, and the file server asks for the drop.
"""

import struct
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_structs import ATTR_HEAD
from migrated.mfs.protocol.fuse_wire import REPLY_HEADER_BYTES
from omprotocol.bounded_dict import BoundedDict

ACTION: Final = b"change and read a file that grows at home, in several threads or processes at once"
CHANGES: Final = frozenset({Opcode.WRITE, Opcode.FALLOCATE, Opcode.SETATTR, Opcode.LINK})
_PERIOD_S: Final = 1.0
"""A thread that has got its reply is taken to run again within this time."""
_FILES_MAX: Final = 4096
_FIELD_AT: Final = ATTR_HEAD.size - 4
_GROWTH: Final[dict[int, struct.Struct]] = {
    Opcode.GETATTR: struct.Struct(f"={REPLY_HEADER_BYTES + _FIELD_AT}xc3s8xQ"),
    Opcode.STATX: struct.Struct(f"={REPLY_HEADER_BYTES + _FIELD_AT}xc3s56xQ"),
}
TELL_SIZE: Final = frozenset(_GROWTH)
_SIZE: Final = struct.Struct(f"={ATTR_HEAD.size}x8xQ")


class Growth(NamedTuple):
    """What a reply says of a file that others have made grow.  `number` differs from that of the growth before."""

    last_byte: bytes
    number: bytes
    size_bytes: int


def with_growth(attr_out: bytes, growths: int, read_byte: Callable[[int], bytes]) -> bytes:
    """In the server: add the count and the last byte to the body of a reply to GETATTR."""
    (size_bytes,) = _SIZE.unpack_from(attr_out)
    if not (last_byte := read_byte(size_bytes - 1) if size_bytes else b""):  # it has been cut back
        return attr_out
    return attr_out[:_FIELD_AT] + last_byte + _number(growths) + attr_out[ATTR_HEAD.size :]


def _number(growths: int) -> bytes:
    return (growths % ((1 << 24) - 1) + 1).to_bytes(3, "little")


def growth_in(opcode: int, reply: memoryview) -> Growth | None:
    """In the proxy: what `with_growth` has added to this reply to a request in TELL_SIZE, if anything."""
    growth = Growth(*_GROWTH[opcode].unpack_from(reply)) if len(reply) >= _GROWTH[opcode].size else None
    return growth if growth is not None and any(growth.number) else None


@dataclass(slots=True)
class _Uses:
    """The threads that have used one file in one period.  `readers` have met a new growth."""

    writers: set[int] = field(default_factory=set)
    readers: set[int] = field(default_factory=set)


class GrowingFiles:
    """The proxy's side.  Threads have their IDs in the jail, and `now` is in monotonic seconds."""

    def __init__(self, has_ended: Callable[[int], bool] = lambda thread: False) -> None:
        self._has_ended = has_ended
        self._numbers: BoundedDict[int, bytes] = BoundedDict(_FILES_MAX)
        self._current: dict[int, _Uses] = {}
        self._previous: dict[int, _Uses] = {}
        self._until_s = 0.0

    def forget_ended(self, node_id: int, thread: int) -> None:
        """Call this when `thread` asks for the size.  The changes of threads that have ended cannot cross that."""
        for uses in filter(None, (self._current.get(node_id), self._previous.get(node_id))):
            uses.writers -= {other for other in uses.writers if other != thread and self._has_ended(other)}

    def allows_change(self, node_id: int, thread: int, now: float) -> bool:
        """Whether a request in CHANGES may go on."""
        uses = self._uses(node_id, now)
        if any(reader != thread and not self._has_ended(reader) for one in uses for reader in one.readers):
            return False
        uses[0].writers.add(thread)
        return True

    def is_new(self, node_id: int, growth: Growth) -> bool:
        """Whether the kernel has yet to be given this size."""
        return growth.number not in (_number(0), self._numbers.get(node_id))

    def takes(self, node_id: int, growth: Growth, thread: int, now: float) -> bool:
        """Whether the kernel may be given a new size for a read of `thread`.  If so, that is recorded."""
        uses = self._uses(node_id, now)
        if any(one.writers - {thread} for one in uses):
            return False
        self._numbers[node_id] = growth.number
        uses[0].readers.add(thread)
        return True

    def _uses(self, node_id: int, now: float) -> list[_Uses]:
        """Those of the current period, and of the previous period if it has any."""
        if now >= self._until_s:
            self._previous = self._current if now < self._until_s + _PERIOD_S else {}
            self._current, self._until_s = {}, now + _PERIOD_S
        if (current := self._current.get(node_id)) is None:
            current = self._current[node_id] = _Uses()
        return [current, self._previous[node_id]] if node_id in self._previous else [current]
