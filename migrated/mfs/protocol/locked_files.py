"""Lets the proxy tell the size of a file on which a placed job holds a write lock for the whole file. Pure.

GCC writes its notes for gcov in hundreds of small records, and reads the file after each. Before every such read the
kernel asks for the size. No other process should write while the lock is held, so the job's own writes decide it. A
stat(2) always goes to home, and any change that home reports ends what the proxy knows.
"""

from typing import Final

from migrated.core.file_locks import TO_THE_END, WRITE
from migrated.mfs.protocol.fuse_constants import GETATTR_FH, LK_FLOCK, Opcode
from migrated.mfs.protocol.fuse_structs import ATTR, ATTR_HEAD, GETATTR_IN, LOCK_IN, REPLY_HEADER, WRITE_IN, Attr
from migrated.mfs.protocol.fuse_wire import HEADER_BYTES, REPLY_HEADER_BYTES, reply

_ENDS_LOCK: Final = frozenset({Opcode.SETLK, Opcode.SETLKW, Opcode.FLUSH, Opcode.RELEASE, Opcode.FORGET})
_ATTRIBUTES_AT: Final = REPLY_HEADER_BYTES + ATTR_HEAD.size


class LockedFiles:
    """The locked files of one connection. The methods take whole messages."""

    def __init__(self) -> None:
        self._attributes: dict[int, Attr | None] = {}
        """By node; None until home has told them."""
        self._locking: dict[int, int] = {}
        self._asking: dict[int, int] = {}
        """By node, the request for the lock or for the attributes that home has yet to answer."""

    def __bool__(self) -> bool:
        return bool(self._attributes or self._locking)

    def __contains__(self, node_id: int) -> bool:
        return node_id in self._attributes

    def forwarded(self, opcode: int, unique: int, node_id: int, request: memoryview) -> None:
        """Record a request that home is to answer."""
        if opcode in _ENDS_LOCK:
            self.forget(node_id)
            self._attributes.pop(node_id, None)
            self._locking.pop(node_id, None)
            if opcode == Opcode.SETLKW and _locks_all(request):
                self._locking[node_id] = unique
        elif opcode == Opcode.GETATTR and node_id in self._attributes:
            self._asking[node_id] = unique
        elif opcode == Opcode.COPY_FILE_RANGE:  # its node is the source
            for locked in self._attributes:
                self.forget(locked)
        elif opcode not in (Opcode.READ, Opcode.GETXATTR):
            self.forget(node_id)

    def replied(self, unique: int, message: memoryview) -> None:
        """Take note of a lock, or of the attributes of a locked file."""
        if (node_id := _take(self._locking, unique)) is not None and not REPLY_HEADER.unpack(message).error:
            self._attributes[node_id] = None
        elif (node_id := _take(self._asking, unique)) is not None and len(message) >= _ATTRIBUTES_AT + ATTR.size:
            self._attributes[node_id] = ATTR.unpack(message, _ATTRIBUTES_AT)

    def acknowledged(self, node_id: int, write: memoryview) -> None:
        """Apply a write-behind write."""
        self._asking.pop(node_id, None)
        if (known := self._attributes.get(node_id)) is not None:
            args = WRITE_IN.unpack(write, HEADER_BYTES)
            self._attributes[node_id] = known._replace(size=max(known.size, args.offset + args.size))

    def answer(self, unique: int, node_id: int, getattr_: memoryview) -> bytes:
        """The reply to a GETATTR, or empty if it must go to home."""
        known = self._attributes.get(node_id)
        if known is None or not GETATTR_IN.unpack(getattr_, HEADER_BYTES).flags & GETATTR_FH:
            return b""
        return reply(unique, ATTR_HEAD.pack(0, 0) + ATTR.pack(*known))

    def forget(self, node_id: int) -> None:
        """Ask home for the attributes of this file again."""
        self._asking.pop(node_id, None)
        if node_id in self._attributes:
            self._attributes[node_id] = None


def _locks_all(request: memoryview) -> bool:
    lock = LOCK_IN.unpack(request, HEADER_BYTES)
    return (lock.type, lock.start, lock.end) == (WRITE, 0, TO_THE_END) and not lock.lock_flags & LK_FLOCK


def _take(requests: dict[int, int], unique: int) -> int | None:
    node_id = next((node_id for node_id, one in requests.items() if one == unique), None)
    if node_id is not None:
        del requests[node_id]
    return node_id
