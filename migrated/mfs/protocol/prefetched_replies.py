"""Replies that home sends before the host's kernel asks: their format, and the cache on the host."""

import struct
from typing import Final

from migrated.mfs.protocol.extensions import Extension
from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_wire import (
    HEADER_BYTES,
    REPLY_HEADER_BYTES,
    changes_something,
    error_reply,
    name_at,
    notification,
    reply,
)

HELD_S: Final = 10.0
"""Lifetime of a prefetched reply: longer than the lookups of any restore, even on a fully loaded node."""
TOUCHED_S: Final = 0.25
"""The shorter lifetime for a directory that has just changed, which home may be unable to watch."""
_HEAD: Final = struct.Struct("=Qid")
_NODE_ID: Final = struct.Struct("=Q")
ATTRIBUTES: Final = b""
"""Pseudo-name of a prefetched GETATTR reply."""
END_OF_DIRECTORY: Final = b"/"
"""Pseudo-name of the position at which an open directory ends."""
LINK_TARGET: Final = b"//"
"""Pseudo-name of a prefetched READLINK reply."""
READDIR_POSITION: Final = struct.Struct("=QQ")
"""Handle and offset, with which a READDIR begins."""


def prefetch_message(node_id: int, name: bytes, error: int, answer: bytes, held_s: float) -> bytes:
    return notification(Extension.PREFETCH, _HEAD.pack(node_id, error, held_s) + name + b"\0" + answer)


class PrefetchCache:
    """Prefetched replies that the proxy has not yet passed to the kernel. `now` is in monotonic seconds."""

    def __init__(self) -> None:
        self._names: dict[tuple[int, bytes], tuple[float, int, bytes]] = {}
        self._attributes: dict[int, tuple[float, int, bytes]] = {}
        self._end: tuple[float, int, bytes] | None = None
        self._target: dict[int, tuple[float, int, bytes]] = {}  # only the most recent link

    def record(self, message: memoryview, now: float) -> None:
        """Store the reply in a PREFETCH message."""
        if len(message) > REPLY_HEADER_BYTES + _HEAD.size:
            node_id, error, held_s = _HEAD.unpack_from(message, REPLY_HEADER_BYTES)
            name, _, body = bytes(message[REPLY_HEADER_BYTES + _HEAD.size :]).partition(b"\0")
            answer = now + min(held_s, HELD_S), error, body
            if name == ATTRIBUTES:
                self._attributes[node_id] = answer
            elif name == END_OF_DIRECTORY:
                self._end = answer
            elif name == LINK_TARGET:
                self._target = {node_id: answer}
            else:
                self._names[node_id, name] = answer

    def __bool__(self) -> bool:
        return bool(self._names or self._attributes or self._end or self._target)

    def answer(self, opcode: int, unique: int, node_id: int, request: memoryview, now: float) -> bytes:
        """The reply to a kernel request, or empty if it must go to home."""
        if opcode == Opcode.LOOKUP:
            cached = self._names.pop((node_id, name_at(request, HEADER_BYTES)[0]), None)
        elif opcode == Opcode.GETATTR:
            cached = self._attributes.pop(node_id, None)
        elif opcode == Opcode.READLINK:
            cached = self._target.pop(node_id, None)
        elif opcode in (Opcode.READDIR, Opcode.READDIRPLUS):
            end, self._end = self._end, None
            cached = (end[0], 0, b"") if end and request[HEADER_BYTES:][: READDIR_POSITION.size] == end[2] else None
        else:
            if opcode == Opcode.WRITE:
                self._names.clear()
                self._attributes.pop(node_id, None)
            elif changes_something(opcode, request[HEADER_BYTES:]):
                self._names.clear()
                self._attributes.clear()
                self._end = None
            return b""
        if cached is None or now >= cached[0]:
            return b""
        _, error, body = cached
        return error_reply(unique, error) if error else reply(unique, body)

    def forget(self, node_id: int) -> None:
        """Drop the replies that a change to this file or directory makes stale."""
        self._attributes.pop(node_id, None)
        self._end = None
        about = _NODE_ID.pack(node_id)
        for slot, (_, error, body) in list(self._names.items()):
            if body.startswith(about) or (slot[0] == node_id and error):
                del self._names[slot]
