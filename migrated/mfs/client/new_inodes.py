"""Repeats the invalidations that reach the kernel before it has made an inode of the reply that names it.

The caller of a lookup or a listing makes the inode when it runs again.  Until then an invalidation of that inode fails
with ENOENT, and the attributes in the reply would be cached although they are out of date.  Recent kernels lose the
invalidation of its name in the same way.  Source: fuse_reverse_inval_inode in fs/fuse/inode.c.

ENOENT also comes for an inode that the kernel has forgotten or was never given.  So the proxy counts the lookups.
"""

import contextlib
import os
import struct
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from migrated.mfs.client.blocking_notifications import BlockingNotifier
from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_structs import FORGET_IN
from migrated.mfs.protocol.fuse_wire import (
    ENTRY_BYTES,
    HEADER_BYTES,
    REPLY_HEADER_BYTES,
    forgets,
    invalidate_attributes,
    invalidate_name,
)
from migrated.mfs.protocol.invalidation_order import number_in

COUNTED: Final = frozenset(
    {
        Opcode.LOOKUP, Opcode.READDIRPLUS, Opcode.CREATE, Opcode.TMPFILE, Opcode.MKDIR, Opcode.MKNOD, Opcode.SYMLINK,
        Opcode.LINK, Opcode.FORGET, Opcode.BATCH_FORGET,
    }
)  # fmt: skip
"""The opcodes of the requests that `NewInodes.note_request` must see."""
_LISTED: Final = struct.Struct(f"=Q{ENTRY_BYTES + 8}xI4x")
"""An entry of READDIRPLUS up to its name: the node id, and the length of the name."""
_POLL_S: Final = 0.0002


class NewInodes:
    """`hold` is given a directory whose path walks must wait for all that `notifier` has been told so far."""

    def __init__(self, fuse_fd: int, notifier: BlockingNotifier, hold: Callable[[int], None]) -> None:
        self._fuse_fd, self._notifier, self._hold = fuse_fd, notifier, hold
        self._asked: dict[int, tuple[int, int]] = {}
        """By `unique`: the opcode and the directory of each request whose reply can name an inode."""
        self._given: dict[int, tuple[int, int]] = {}
        """By node id: the lookups that the kernel has yet to forget, and the directory of the last."""
        self._early: set[int] = set()
        """The inodes whose invalidation has failed while such a request was unanswered."""
        self._missed: set[int] = set()
        """The inodes that are given, and whose invalidation has yet to succeed."""
        self._names: list[tuple[int, bytes]] = []
        """The names that have been expired since the last reply."""

    def note_request(self, opcode: int, unique: int, node_id: int, request: memoryview) -> None:
        """See a request in COUNTED, before it is answered."""
        if opcode == Opcode.FORGET:
            self._forget(node_id, FORGET_IN.unpack(request, HEADER_BYTES).value)
        elif opcode == Opcode.BATCH_FORGET:
            for forgotten, count in forgets(request[HEADER_BYTES:]):
                self._forget(forgotten, count)
        else:
            self._asked[unique] = opcode, node_id

    def note_reply(self, unique: int, reply: bytes | memoryview) -> None:
        """See any reply before the kernel does.  Its caller may be the thread that has just made a missed inode."""
        for node_id in list(self._missed) if self._missed else ():
            self._retry(node_id)
        if unique in self._asked:
            opcode, directory = self._asked.pop(unique)
            for node_id in _named_in(opcode, reply):
                self._given[node_id] = self._given.get(node_id, (0, 0))[0] + 1, directory
                if node_id in self._early:
                    self._early.remove(node_id)
                    self._repeat(node_id)
        if not self._asked:
            self._early.clear()
        self._names.clear()

    def note_expiry(self, slot: tuple[int, bytes]) -> None:
        """The notifier has just been told to expire this name, in a way that may be repeated."""
        self._names.append(slot)

    def note_failure(self, node_id: int) -> None:
        """The kernel has not found this inode for an invalidation."""
        if node_id in self._given:
            self._repeat(node_id)
        elif self._asked:
            self._early.add(node_id)

    def abandon(self) -> None:
        """Repeat nothing more, so that the notifier can end."""
        self._missed.clear()

    def _forget(self, node_id: int, count: int) -> None:
        given, directory = self._given.get(node_id, (0, 0))
        if given > count:
            self._given[node_id] = given - count, directory
        else:
            self._given.pop(node_id, None)
            self._missed.discard(node_id)

    def _repeat(self, node_id: int) -> None:
        directory = self._given[node_id][1]
        self._missed.add(node_id)
        self._notifier.run(partial(self._wait_for, node_id))
        for slot in self._names:
            if slot[0] == directory:
                self._notifier.tell(memoryview(invalidate_name(*slot)))
        self._hold(directory)

    def _retry(self, node_id: int) -> bool:
        with contextlib.suppress(OSError):  # it is not there yet
            os.write(self._fuse_fd, invalidate_attributes(node_id))
            self._missed.discard(node_id)
        return node_id not in self._missed

    def _wait_for(self, node_id: int) -> None:
        """In the notifier's thread.  This ends when the caller runs, since it makes the inode or sends a FORGET."""
        while node_id in self._missed and not self._retry(node_id):
            time.sleep(_POLL_S)


def _named_in(opcode: int, reply: bytes | memoryview) -> list[int]:
    """The node ids in a reply.  It has none if it is an error, or says that a name is missing."""
    if opcode != Opcode.READDIRPLUS:
        return [node_id] if len(reply) >= REPLY_HEADER_BYTES + ENTRY_BYTES and (node_id := number_in(reply)) else []
    named, at = [], REPLY_HEADER_BYTES
    while at + _LISTED.size <= len(reply):
        node_id, name_bytes = _LISTED.unpack_from(reply, at)
        at += _LISTED.size + (name_bytes + 7 & ~7)
        if node_id:
            named.append(node_id)
    return named
