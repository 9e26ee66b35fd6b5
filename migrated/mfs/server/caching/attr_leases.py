"""Attribute leases: the host's kernel caches names and attributes for long, and home checks them on its behalf.

Revalidating a file from the host costs a round trip; a stat at home costs a fiftieth of that. So the kernel may cache a
file that has not changed recently for `ATTR_LEASE_S`, and home checks it as often as the kernel would have asked.
Unlike inotify, this also finds changes made through another hard link, a mapping, a mount or another client of a
network file system. `now` is in monotonic seconds.
"""

import functools
import operator
import os
import stat
import time
from collections import deque
from collections.abc import Callable, Iterable
from typing import Final

from migrated.mfs.protocol.fuse_wire import invalidate_attributes, invalidate_name
from migrated.mfs.protocol.inode import Inode
from migrated.mfs.server.inode_table import NodeTable

ATTR_LEASE_S: Final = 20
MAX_ATTR_LEASES: Final = 8192
"""Checking this many files takes 5 % of a CPU. Further files get no lease."""
SETTLED_NS: Final = 1_000_000_000
"""A file that changed more recently could change again within the same tick of its file system's clock."""
_EARLY: Final = 0.1
"""Fraction of the period by which a check may run early, so that one wake-up serves many files."""
_CHECK_BATCH: Final = 256
MISSING: Final = (1 << 64) - 1
"""The node id recorded for a missing name. No real node has it."""

Slot = tuple[int, bytes]
"""A directory's node id and a name in that directory."""
Facts = tuple[int, ...]


def is_settled(status: os.stat_result) -> bool:
    """Whether the file's ctime is old enough that any further change will alter it."""
    return time.time_ns() - status.st_ctime_ns > SETTLED_NS


facts_of: Final[Callable[[os.stat_result], Facts]] = operator.attrgetter(
    "st_ctime_ns", "st_mtime_ns", "st_size", "st_blocks", "st_atime_ns"
)
version_of: Final[Callable[[os.stat_result], Facts]] = operator.attrgetter("st_ctime_ns", "st_mtime_ns", "st_size")
"""The first of the facts: those that a read leaves as they are."""


def slot_of(node: Inode) -> Slot:
    """The name under which the node was last found."""
    return 0 if node.parent is None else node.parent.id, node.name


class _Lease:
    """A lease on a name that leads to `node`. It also covers the attributes `facts`, unless that is empty."""

    __slots__ = ("facts", "node", "until_s")

    def __init__(self, node: Inode, facts: Facts, until_s: float) -> None:
        self.node = node
        self.facts = facts
        self.until_s = until_s


class AttrLeases:
    """The attribute leases of one connection. A change is detected within `period_s`.

    The leases in a directory end once it `is_guarded`: see `ServerSession.guards_names`.
    """

    def __init__(
        self, nodes: NodeTable, period_s: float, is_guarded: Callable[[Inode], bool] = lambda _: False
    ) -> None:
        self._is_guarded = is_guarded
        self.held_s = ATTR_LEASE_S
        self.are_enabled = 0 < period_s < ATTR_LEASE_S
        self.expiry = NameExpiry(nodes)
        self.nodes = nodes
        self._period_s = period_s
        self._leases: dict[Slot, _Lease | None] = {}
        self._due: deque[tuple[float, Slot]] = deque()  # one item per slot in `_leases`, by time of next check
        self._invalidations = bytearray()

    def record(self, node: Inode, status: os.stat_result, found_at: Slot | None, now: float) -> bool:
        """Record that the kernel is being sent `node` with `status`. Returns whether the reply gets a lease.

        `found_at` is the name, or None if it must not be leased. A file that the guest has open gets no lease, since it
        is likely to change.
        """
        self.record_unleased(node, status)
        slot = found_at or slot_of(node)
        lease = self._leases.get(slot)
        is_leased = found_at is not None and not node.handles and is_settled(status)
        if lease is None:
            if not is_leased or len(self._leases) >= MAX_ATTR_LEASES:
                return False
            self._keep(slot, _Lease(node, facts_of(status), now + ATTR_LEASE_S), now)
            return True
        if lease.node is not node or lease.facts[:1] != (status.st_ctime_ns,):
            self._invalidate_attributes(lease)
            lease.node = node
        if is_leased:
            lease.facts, lease.until_s = facts_of(status), now + ATTR_LEASE_S
        return is_leased

    def lease_s(self, node: Inode) -> int:
        """The length of the lease that `node` has just got."""
        return self.held_s

    def record_attributes(self, node: Inode, status: os.stat_result, now: float) -> bool:
        """Like `record`, for a reply with attributes only. The attributes get a lease only if the name has one."""
        self.record_unleased(node, status)
        slot = slot_of(node)
        return self.node_at(slot) == node.id and self.record(node, status, slot, now)

    def record_unleased(self, node: Inode, status: os.stat_result) -> None:
        """Like `record_attributes`, for a reply that gets no lease."""
        node.told = version_of(status)

    def dropped(self, node: Inode) -> None:
        """The kernel has dropped the attributes of this open file, which must not be invalidated once more."""
        node.told = ()
        if (lease := self._leases.get(slot_of(node))) is not None and lease.node is node:
            lease.facts = ()

    def node_at(self, slot: Slot) -> int | None:
        """The node id that the kernel may have cached for this name under a lease."""
        lease = self._leases.get(slot)
        return None if lease is None else lease.node.id

    def left_s(self, node: Inode, now: float) -> float:
        """Seconds left on the lease for the attributes of `node`; 0 if there is none."""
        lease = self._leases.get(slot_of(node))
        return max(0.0, lease.until_s - now) if lease and lease.node is node and lease.facts else 0.0

    def has_any(self, slots: Iterable[Slot]) -> bool:
        """Whether any of these names is under a lease."""
        return any(map(self._leases.get, slots))

    def renamed(self, old: Slot, new: Slot, now: float) -> None:
        """Swap the leases of two names after the guest has renamed or exchanged them."""
        for slot, lease in ((new, self._leases.get(old)), (old, self._leases.get(new))):
            if lease is not None or slot in self._leases:
                self._keep(slot, lease, now)

    def wait_s(self, now: float) -> float | None:
        """Seconds until `poll` has a check to run; None if there are no leases."""
        return max(0.0, self._due[0][0] - now) if self._due else None

    def poll(self, now: float) -> bytes:
        """Check a batch of due leases, and return the invalidations to send. Blocks as long as stat(2) does."""
        if self._due and self._due[0][0] <= now:
            is_guarded = functools.cache(self._is_guarded)
            for _ in range(min(len(self._due), _CHECK_BATCH)):
                if self._due[0][0] > now + _EARLY * self._period_s:
                    break
                slot = self._due.popleft()[1]
                lease = self._leases.pop(slot)
                # The lease ends later for the kernel, which counts from the arrival of the reply.
                if lease and now < lease.until_s + self._period_s and self._revalidate(slot, lease, is_guarded):
                    self._keep(slot, lease, now)
        invalidations = bytes(self._invalidations)
        self._invalidations.clear()
        return invalidations

    def _keep(self, slot: Slot, lease: _Lease | None, now: float) -> None:
        if slot not in self._leases:
            self._due.append((now + self._period_s, slot))
        self._leases[slot] = lease

    def _revalidate(self, slot: Slot, lease: _Lease, is_guarded: Callable[[Inode], bool]) -> bool:
        """Queue invalidations for whatever has changed. Returns whether the name is still valid."""
        directory, name = slot
        if self.nodes.known(lease.node.id) is None:
            return False
        if (status := self.nodes.status_at(directory, name, lease.node)) is None:
            self._invalidations += self.expiry.message(directory, name, lease.node.id)
            self._invalidate_attributes(lease)
            return False
        if is_guarded(self.nodes.get(directory)):
            self._invalidations += invalidate_name(directory, name, expire_only=self.expiry.has_expire_only)
            self._invalidate_attributes(lease)
            return False
        if facts_of(status) != lease.facts:
            self._invalidate_attributes(lease)
        return True

    def _invalidate_attributes(self, lease: _Lease) -> None:
        if lease.facts:
            lease.facts = ()
            self._invalidations += invalidate_attributes(lease.node.id)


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
        """The invalidation for `name`, cached as `node_id`, which may have changed. Empty if none must be sent."""
        if not self.has_expire_only and self._is_in_use_and_unchanged(directory, name, node_id):
            return b""
        return invalidate_name(directory, name, expire_only=self.has_expire_only)

    def _is_in_use_and_unchanged(self, directory: int, name: bytes, node_id: int) -> bool:
        node = self._nodes.known(node_id)
        if node is None or not (node.handles or node.kind == stat.S_IFDIR):
            return False
        return self._nodes.status_at(directory, name, node) is not None
