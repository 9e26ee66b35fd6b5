"""Directory leases: their messages, and the proxy's cache of them.

A lease lists all names in a directory, so for a short time the proxy can answer that any other name is missing. It can
also carry LOOKUP replies, each of which is passed to the kernel at most once, and only while it is younger than its own
timeout. Home amends a lease before it sends anything that could reveal a change, including the guest's own (see
mfs/server/caching/dir_lease_table.py).

Home counts each carried reply as a lookup, so the proxy sends a FORGET for those it does not use. `now` is in monotonic
seconds.
"""

import errno
import struct
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from migrated.core.deleted_suffix import DELETED
from migrated.mfs.protocol.extensions import Extension
from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_structs import ENTRY_HEAD
from migrated.mfs.protocol.fuse_wire import (
    ENTRY_BYTES,
    FORGETS_MAX,
    HEADER_BYTES,
    REPLY_HEADER_BYTES,
    error_reply,
    forget_once,
    notification,
    pack_entry,
    reply,
)

_HEAD: Final = struct.Struct("=QIIdII")
_NODE_ID: Final = struct.Struct("=Q")
_USER: Final = struct.Struct("=24xII")
_NAME_MAX: Final = 255
_DELETED_SUFFIX: Final = DELETED.encode()

User = tuple[int, int]
"""User and group id of a request."""
ANY_USER: Final[User] = 0xFFFFFFFF, 0xFFFFFFFF
"""For the leases of a standing server, which has the same rights for a job's lookups as for the standing shim's."""


def lease_message(
    directory: int, user: User, held_s: float, names: Collection[bytes], entries: Mapping[bytes, bytes]
) -> bytes:
    """Build a lease message.

    `names` is the complete listing, or empty if lookups of missing names must go to home. `entries` holds LOOKUP
    replies.
    """
    listed = b"\0".join([*entries, *names])
    head = _HEAD.pack(directory, *user, held_s, len(entries), len(listed))
    return notification(Extension.DIR_LEASE, b"".join([head, listed, *entries.values()]))


def revocation(directory: int) -> bytes:
    """Build the message that revokes a directory's lease."""
    return lease_message(directory, (0, 0), 0.0, (), {})


def amendment(directory: int, name: bytes) -> bytes:
    """Build the message that a name has appeared or its file has changed."""
    return notification(Extension.AMENDMENT, _NODE_ID.pack(directory) + name)


def absence(directory: int, name: bytes) -> bytes:
    """Build the message that a listed name has been removed."""
    return notification(Extension.ABSENCE, _NODE_ID.pack(directory) + name)


def caching_allowed(directory: int) -> bytes:
    """Build the CACHE_MISSING message for the lease that was sent last."""
    return notification(Extension.CACHE_MISSING, _NODE_ID.pack(directory))


class _Lease(NamedTuple):
    """One directory lease in the proxy's cache.

    `names` are lowercased, since XFS can be case-insensitive. `nodes` has the node id of each name whose LOOKUP reply
    came with the lease. `absent` has the exact names that are missing although `names` has them.
    """

    user: User
    since_s: float
    until_s: float
    names: set[bytes] | None
    nodes: dict[bytes, int]
    absent: set[bytes]
    may_cache: bool = False

    def missing(self, unique: int, name: bytes, now: float) -> bytes:
        """The reply to the lookup of a name that this lease lacks."""
        if self.may_cache and name not in self.absent:
            return reply(unique, pack_entry(0, 0, int(self.until_s - now), *(0,) * 19))
        return error_reply(unique, errno.ENOENT)

    def lacks(self, name: bytes) -> bool:
        if self.names is None or (name.lower() in self.names and name not in self.absent):
            return False
        return name.isascii() and len(name) <= _NAME_MAX and not name.endswith(_DELETED_SUFFIX)


class DirLeaseCache:
    """The directory leases that the proxy holds."""

    def __init__(self) -> None:
        self._leases: dict[int, _Lease] = {}  # by directory, the oldest first
        self._entries: dict[int, bytes] = {}  # by node
        self._unused: list[int] = []

    def __bool__(self) -> bool:
        return bool(self._leases or self._unused)

    def has_unused(self) -> bool:
        """Whether `give_back` has unused LOOKUP replies to release. Until then, home keeps checking those files."""
        return bool(self._unused)

    def record(self, message: memoryview, now: float) -> None:
        """Store the lease in a DIR_LEASE message."""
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
        self._leases[directory] = _Lease((uid, gid), now, now + held_s, names, nodes, set())

    def allow_caching(self, message: memoryview) -> None:
        """Apply a CACHE_MISSING message."""
        if len(message) == REPLY_HEADER_BYTES + _NODE_ID.size:
            (directory,) = _NODE_ID.unpack_from(message, REPLY_HEADER_BYTES)
            if (known := self._leases.get(directory)) is not None:
                self._leases[directory] = known._replace(may_cache=True)

    def amended(self, message: memoryview, *, is_absent: bool = False) -> None:
        """Apply an AMENDMENT message, or with `is_absent` an ABSENCE message."""
        end = REPLY_HEADER_BYTES + _NODE_ID.size
        if len(message) > end and (known := self._leases.get(_NODE_ID.unpack_from(message, REPLY_HEADER_BYTES)[0])):
            name = bytes(message[end:])
            self.forget(known.nodes.pop(name, 0))
            (known.absent.add if is_absent else known.absent.discard)(name)
            if known.names is not None:
                known.names.add(name.lower())

    def answer(self, opcode: int, unique: int, node_id: int, asked: memoryview, now: float) -> bytes:
        """The reply to a kernel request, or empty if it must go to home."""
        known = self._leases.get(node_id)
        if known is None:
            self.forget(node_id)  # the kernel knows this file by another name, and may be about to change it
        elif opcode == Opcode.LOOKUP and now < known.until_s and known.user in (ANY_USER, _USER.unpack_from(asked)):
            name = bytes(asked[HEADER_BYTES:]).partition(b"\0")[0]
            if (found := known.nodes.pop(name, 0)) in self._entries:
                head = ENTRY_HEAD.unpack(self._entries[found])
                if now - known.since_s < head.entry_valid + head.entry_valid_nsec / 1e9:
                    return reply(unique, self._entries.pop(found))
                self.forget(found)
                return b""
            if known.lacks(name):
                return known.missing(unique, name, now)
        elif opcode == Opcode.LOOKUP:  # home's fresh reply must not be followed by this older one
            self.forget(known.nodes.pop(bytes(asked[HEADER_BYTES:]).partition(b"\0")[0], 0))
        elif opcode == Opcode.READDIRPLUS:
            self._forget_files(known)
        return b""

    def forget(self, node_id: int) -> None:
        """Discard the LOOKUP reply for this file that came with a lease, because it may be out of date."""
        if self._entries.pop(node_id, None):
            self._unused.append(node_id)

    def give_back(self, now: float) -> bytes:
        """Expire old leases, and build a BATCH_FORGET (under 64 KiB) for unused replies. Usually returns empty."""
        while self._leases and now >= self._leases[oldest := next(iter(self._leases))].until_s:
            self._end(oldest)
        if not self._unused:
            return b""
        some, self._unused = self._unused[:FORGETS_MAX], self._unused[FORGETS_MAX:]
        return forget_once(some)

    def _end(self, directory: int) -> None:
        if (known := self._leases.pop(directory, None)) is not None:
            self._forget_files(known)

    def _forget_files(self, known: _Lease) -> None:
        while known.nodes:
            self.forget(known.nodes.popitem()[1])
