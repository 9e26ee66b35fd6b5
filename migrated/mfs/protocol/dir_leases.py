"""Rosters: all names of a directory, by which the guest's end answers lookups there for a moment.

A name that is not on the roster is missing; of some that are, the answer has come along and is given to the kernel
once.  Home amends a roster before it says anything from which a change could be known, the guest's own changes
included (see roster_keeper).  Owns the lookups that home has counted for those answers, and gives the unused ones back.
`now`: monotonic seconds.
"""

from __future__ import annotations

import errno
import struct
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from migrated.core.deleted_suffix import DELETED
from migrated.mfs.protocol.empty_xattrs import NO_LIST
from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_structs import BATCH_FORGET_IN, FORGET_ONE
from migrated.mfs.protocol.fuse_wire import (
    ENTRY_BYTES,
    HEADER_BYTES,
    NO_ANSWER,
    REPLY_HEADER_BYTES,
    error_reply,
    notification,
    reply,
    request,
)

ROSTER: Final = NO_LIST << 5
"""Code of the message that replaces the roster of a directory, which is not for the kernel."""
AMENDMENT: Final = NO_LIST << 6
"""Code of the message that home is to be asked about one name."""
_HEAD: Final = struct.Struct("=QIIdII")
_NODE_ID: Final = struct.Struct("=Q")
_USER: Final = struct.Struct("=24xII")
_NAME_MAX: Final = 255
_NAMELESS: Final = DELETED.encode()
_GIVEN_BACK_AT_ONCE: Final = 2048

User = tuple[int, int]
"""User and group id of a request."""


def roster(
    directory: int, user: User, held_s: float, names: Collection[bytes], entries: Mapping[bytes, bytes]
) -> bytes:
    """The message.  `names`: all, or none when missing ones are to be asked for; `entries`: answers of LOOKUP."""
    listed = b"\0".join([*entries, *names])
    head = _HEAD.pack(directory, *user, held_s, len(entries), len(listed))
    return notification(ROSTER, b"".join([head, listed, *entries.values()]))


def withdrawal(directory: int) -> bytes:
    """The message that a directory has no roster any more."""
    return roster(directory, (0, 0), 0.0, (), {})


def amendment(directory: int, name: bytes) -> bytes:
    """The message that a name has come, or that its file has changed."""
    return notification(AMENDMENT, _NODE_ID.pack(directory) + name)


class _Roster(NamedTuple):
    """`names` are in lower case, since XFS can be made not to tell; `nodes`: of the names whose answers have come."""

    user: User
    until_s: float
    names: set[bytes] | None
    nodes: dict[bytes, int]

    def lacks(self, name: bytes) -> bool:
        if self.names is None or name.lower() in self.names:
            return False
        return name.isascii() and len(name) <= _NAME_MAX and not name.endswith(_NAMELESS)


class Rosters:
    """What the guest's end has been told."""

    def __init__(self) -> None:
        self._rosters: dict[int, _Roster] = {}  # by directory, the oldest first
        self._entries: dict[int, bytes] = {}  # by node
        self._unused: list[int] = []

    def __bool__(self) -> bool:
        return bool(self._rosters or self._unused)

    def has_unused(self) -> bool:
        """Whether there is something to `give_back`: home goes on looking at these files until it hears."""
        return bool(self._unused)

    def told(self, message: memoryview, now: float) -> None:
        """Take in a ROSTER."""
        start = REPLY_HEADER_BYTES + _HEAD.size
        if len(message) < start:
            return
        directory, uid, gid, held_s, count, size = _HEAD.unpack_from(message, REPLY_HEADER_BYTES)
        self._end(directory)
        if not size or len(message) != start + size + count * ENTRY_BYTES:
            return
        listed, nodes = bytes(message[start : start + size]).split(b"\0"), {}
        for name, at in zip(listed, range(start + size, len(message), ENTRY_BYTES), strict=False):
            (node_id,) = _NODE_ID.unpack_from(message, at)
            nodes[name] = node_id
            self._entries[node_id] = bytes(message[at : at + ENTRY_BYTES])
        names = set(map(bytes.lower, listed[count:])) or None
        self._rosters[directory] = _Roster((uid, gid), now + held_s, names, nodes)

    def amended(self, message: memoryview) -> None:
        """Take in an AMENDMENT."""
        end = REPLY_HEADER_BYTES + _NODE_ID.size
        if len(message) > end and (known := self._rosters.get(_NODE_ID.unpack_from(message, REPLY_HEADER_BYTES)[0])):
            name = bytes(message[end:])
            self.forget(known.nodes.pop(name, 0))
            if known.names is not None:
                known.names.add(name.lower())

    def answer(self, opcode: int, unique: int, node_id: int, asked: memoryview, now: float) -> bytes:
        """The reply to a request of the kernel, empty when home must be asked."""
        known = self._rosters.get(node_id)
        if known is None:
            self.forget(node_id)  # a file that the kernel knows by another name, and may be about to change
        elif opcode == Opcode.LOOKUP and now < known.until_s and _USER.unpack_from(asked) == known.user:
            name = bytes(asked[HEADER_BYTES:]).partition(b"\0")[0]
            if entry := self._entries.pop(known.nodes.pop(name, 0), None):
                return reply(unique, entry)
            if known.lacks(name):
                return error_reply(unique, errno.ENOENT)
        elif opcode == Opcode.LOOKUP:  # what the kernel hears now must not be followed by something older
            self.forget(known.nodes.pop(bytes(asked[HEADER_BYTES:]).partition(b"\0")[0], 0))
        elif opcode == Opcode.READDIRPLUS:
            self._forget_files(known)
        return b""

    def forget(self, node_id: int) -> None:
        """What has come of this file may not be true any more."""
        if self._entries.pop(node_id, None):
            self._unused.append(node_id)

    def give_back(self, now: float) -> bytes:
        """The request that ends lookups of which the kernel will never hear, less than 64 KiB; mostly empty."""
        while self._rosters and now >= self._rosters[oldest := next(iter(self._rosters))].until_s:
            self._end(oldest)
        if not self._unused:
            return b""
        some, self._unused = self._unused[:_GIVEN_BACK_AT_ONCE], self._unused[_GIVEN_BACK_AT_ONCE:]
        body = BATCH_FORGET_IN.pack(len(some)) + b"".join(FORGET_ONE.pack(node_id, 1) for node_id in some)
        return request(Opcode.BATCH_FORGET, NO_ANSWER, 0, body)

    def _end(self, directory: int) -> None:
        if (known := self._rosters.pop(directory, None)) is not None:
            self._forget_files(known)

    def _forget_files(self, known: _Roster) -> None:
        while known.nodes:
            self.forget(known.nodes.popitem()[1])
