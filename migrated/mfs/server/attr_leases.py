"""Names and attributes that the guest's kernel may believe for long, because home looks at them again in its stead.

Whoever asks again every second pays a round trip for each file; to look at it here takes a fiftieth of that.  So of a
file that has been left alone for a while the kernel is told to believe what it hears for `PROMISED_S`, and meanwhile
home compares it as often as the kernel would have asked.  Unlike inotify that also finds what comes by another link, a
mapping, a mount or another client of a network file system.  `now`: monotonic seconds.
"""

from __future__ import annotations

import operator
import os
import stat
import time
from collections import deque
from collections.abc import Callable, Iterable
from typing import Final

from migrated.mfs.protocol.fuse_wire import ask_for_attributes, ask_for_name
from migrated.mfs.protocol.inode import Node
from migrated.mfs.server.inode_table import NodeTable

PROMISED_S: Final = 20
MAX_PROMISES: Final = 8192
"""Looking at so many takes a twentieth of a processor; of further files the kernel asks itself."""
SETTLED_NS: Final = 1_000_000_000
"""A file that was changed less long ago may be changed again within the same tick of its file system's clock."""
_EARLY: Final = 0.1
"""Part of the period by which a look may come early, so that one waking serves many."""
_LOOKS_IN_A_ROW: Final = 256

Slot = tuple[int, bytes]
"""A directory's node and a name in it."""
Facts = tuple[int, ...]


def is_settled(status: os.stat_result) -> bool:
    """Whether any further change will show in the file's time of change."""
    return time.time_ns() - status.st_ctime_ns > SETTLED_NS


_facts: Final[Callable[[os.stat_result], Facts]] = operator.attrgetter(
    "st_ctime_ns", "st_mtime_ns", "st_atime_ns", "st_size", "st_blocks"
)


def _slot_of(node: Node) -> Slot:
    return 0 if node.parent is None else node.parent.id, node.name


class _Promise:
    """That a name leads to `node`; and, unless `facts` is empty, that this stays as it is."""

    __slots__ = ("facts", "node", "until_s")

    def __init__(self, node: Node, facts: Facts, until_s: float) -> None:
        self.node = node
        self.facts = facts
        self.until_s = until_s


class Promises:
    """For one connection.  `period_s`: a change is found within so long."""

    def __init__(self, nodes: NodeTable, period_s: float) -> None:
        self.are_of_use = 0 < period_s < PROMISED_S
        self.expiry = NameExpiry(nodes)
        self._nodes = nodes
        self._period_s = period_s
        self._given: dict[Slot, _Promise | None] = {}
        self._due: deque[tuple[float, Slot]] = deque()  # each slot of `_given` once, the next first
        self._news = bytearray()

    def told(self, node: Node, status: os.stat_result, found_at: Slot | None, now: float) -> bool:
        """The kernel is told of a name that leads to `node`, which is like `status`; whether that is promised.

        `found_at`: the name, if it may be.  A file that the guest has open is not: that is about to change.
        """
        slot = found_at or _slot_of(node)
        promise = self._given.get(slot)
        promises = found_at is not None and not node.handles and is_settled(status)
        if promise is None:
            if not promises or len(self._given) >= MAX_PROMISES:
                return False
            self._keep(slot, _Promise(node, _facts(status), now + PROMISED_S), now)
            return True
        if promise.node is not node or promise.facts[:1] != (status.st_ctime_ns,):
            self._withdraw_facts(promise)
            promise.node = node
        if promises:
            promise.facts, promise.until_s = _facts(status), now + PROMISED_S
        return promises

    def told_again(self, node: Node, status: os.stat_result, now: float) -> bool:
        """As `told`, for attributes alone: they are promised where the name is."""
        slot = _slot_of(node)
        return self.node_at(slot) == node.id and self.told(node, status, slot, now)

    def node_at(self, slot: Slot) -> int | None:
        """The node that the kernel may still believe that name to lead to."""
        promise = self._given.get(slot)
        return None if promise is None else promise.node.id

    def left_s(self, node: Node, now: float) -> float:
        """For how long a change of `node` will be told; 0 when it will not."""
        promise = self._given.get(_slot_of(node))
        return max(0.0, promise.until_s - now) if promise and promise.node is node and promise.facts else 0.0

    def has_any(self, slots: Iterable[Slot]) -> bool:
        """Whether the kernel may still believe one of these names."""
        return any(map(self._given.get, slots))

    def renamed(self, old: Slot, new: Slot, now: float) -> None:
        """The guest has renamed or exchanged: its kernel believes of each name what it did of the other."""
        for slot, promise in ((new, self._given.get(old)), (old, self._given.get(new))):
            if promise is not None or slot in self._given:
                self._keep(slot, promise, now)

    def wait_s(self, now: float) -> float | None:
        """Until `look` has something to do; None when nothing is promised."""
        return max(0.0, self._due[0][0] - now) if self._due else None

    def look(self, now: float) -> bytes:
        """Compare some of what is due; the messages for the kernel.  Blocks as long as stat(2) does."""
        if self._due and self._due[0][0] <= now:
            for _ in range(min(len(self._due), _LOOKS_IN_A_ROW)):
                if self._due[0][0] > now + _EARLY * self._period_s:
                    break
                slot = self._due.popleft()[1]
                promise = self._given.pop(slot)
                # The kernel counts from when the answer came, which is later.
                if promise and now < promise.until_s + self._period_s and self._holds(slot, promise):
                    self._keep(slot, promise, now)
        news = bytes(self._news)
        self._news.clear()
        return news

    def _keep(self, slot: Slot, promise: _Promise | None, now: float) -> None:
        if slot not in self._given:
            self._due.append((now + self._period_s, slot))
        self._given[slot] = promise

    def _holds(self, slot: Slot, promise: _Promise) -> bool:
        """Whether the kernel goes on believing the name; what is wrong with it becomes news."""
        directory, name = slot
        if self._nodes.known(promise.node.id) is None:
            return False
        try:
            status = os.stat(name, dir_fd=self._nodes.get(directory).fd, follow_symlinks=False)
        except OSError:  # the kernel will ask, and hear why
            status = None
        if status is None or not promise.node.is_like(status):
            self._news += self.expiry.message(directory, name, promise.node.id)
            self._withdraw_facts(promise)
            return False
        if _facts(status) != promise.facts:
            self._withdraw_facts(promise)
        return True

    def _withdraw_facts(self, promise: _Promise) -> None:
        if promise.facts:
            promise.facts = ()
            self._news += ask_for_attributes(promise.node.id)


class NameExpiry:
    """Makes the guest's kernel look a name up again.  `has_expire_only` is set from the kernel's FUSE_INIT.

    Linux 6.1 ignores FUSE_EXPIRE_ONLY and unhashes the dentry at once: getcwd(2) fails below it, open files show as
    deleted, and mounts on it are detached.  Newer kernels do the same at the next lookup, but only if the name has
    really changed.  So on 6.1 the name of a directory or an open file is left alone while it still leads to the same
    inode.
    Source: fuse_reverse_inval_entry in fs/fuse/dir.c.
    """

    def __init__(self, nodes: NodeTable) -> None:
        self.has_expire_only = True
        self._nodes = nodes

    def message(self, directory: int, name: bytes, node_id: int) -> bytes:
        """What to send when `name`, which the kernel has cached as `node_id`, may have changed; can be empty."""
        if not self.has_expire_only and self._is_in_use_and_unchanged(directory, name, node_id):
            return b""
        return ask_for_name(directory, name, expire_only=self.has_expire_only)

    def _is_in_use_and_unchanged(self, directory: int, name: bytes, node_id: int) -> bool:
        node = self._nodes.known(node_id)
        if node is None or not (node.handles or node.kind == stat.S_IFDIR):
            return False
        try:
            return node.is_like(os.stat(name, dir_fd=self._nodes.get(directory).fd, follow_symlinks=False))
        except OSError:  # the kernel's own lookup would fail as well
            return False
