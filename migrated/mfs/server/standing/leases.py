"""The attribute leases of a standing connection, on which new jobs start and must see all that has happened at home.

Unlike `AttrLeases`, this table has every name and every attribute that the host's kernel may have cached, however
briefly. `check` compares them all with the file system, at one stat(2) for each name. It runs before a job starts, and
once in each period while jobs run. `now` is in monotonic seconds.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Callable, Iterable
from typing import Final

from migrated.mfs.protocol.fuse_wire import invalidate_attributes
from migrated.mfs.protocol.inode import Inode
from migrated.mfs.server.attr_leases import MISSING, AttrLeases, NameExpiry, Slot, facts_of, is_settled, slot_of
from migrated.mfs.server.inode_table import NodeTable
from migrated.mfs.server.standing.mapped_files import MappedForWriting

STANDING_LEASE_S: Final = 60
MAX_NAMES: Final = 4096
"""Limits the cost of a check to about 10 ms. Further names get no lease, and leave the table after two periods."""
MAX_SEARCHED_DIRECTORIES, MAX_MISSING_NAMES = 512, 1024
"""Limits on the directories that have cached missing names, and on those names in each."""
RESTING_S: Final = 15.0
"""Interval of the checks while the host has no job. They only end leases, and so let go of deleted files."""
UNKNOWN_CTIME: Final = -1
"""In `Inode.pages`: the cached pages may belong to any version."""
_SYSTEM_PERIODS: Final = 10
"""While jobs run, root's files are checked only in every so many periods. inotify reports nearly all their changes."""
_UNSETTLED: Final = (-1,)
"""Stands for attributes that may change without a new ctime. They are equal to none."""


class _Name:
    __slots__ = ("is_leased", "is_roots", "node", "until_s")

    def __init__(self, node: Inode) -> None:
        self.node = node
        self.is_leased = self.is_roots = False
        self.until_s = 0.0


class _Missing:
    """The names that are cached as missing in one directory, which had `ctime_ns` then.

    If the proxy has had a listing, any name outside `listed` may be cached too.
    """

    __slots__ = ("ctime_ns", "listed", "names", "until_s")

    def __init__(self, ctime_ns: int) -> None:
        self.ctime_ns = ctime_ns
        self.names: set[bytes] = set()
        self.listed: set[bytes] | None = None
        self.until_s = 0.0

    def has(self, name: bytes) -> bool:
        return name in self.names or (self.listed is not None and name not in self.listed)


class StandingLeases:
    """What the host's kernel may have cached. Without a lease, it caches a name or attributes for `period_s`."""

    are_enabled: Final = True
    held_s: Final = STANDING_LEASE_S

    def __init__(self, nodes: NodeTable, period_s: float) -> None:
        self.expiry = NameExpiry(nodes)
        self.is_resting: Callable[[], bool] = lambda: False
        self.mapped: MappedForWriting | None = None
        self._nodes = nodes
        self._period_s = period_s
        self._names: dict[Slot, _Name] = {}
        self._missing: dict[int, _Missing] = {}
        self._uid = os.geteuid()
        self._checked_s = self._all_checked_s = self._root_until_s = 0.0
        self._invalidations = bytearray()

    def record(self, node: Inode, status: os.stat_result, found_at: Slot | None, now: float) -> bool:
        """Record that the kernel is being sent a name of `node` with `status`. Returns whether the reply gets a lease.

        `found_at` is the name, or None for the node's own name, which then gets no lease.
        """
        self.record_unleased(node, status)
        if found_at is None and node.parent is None:
            return False
        slot = found_at or slot_of(node)
        name = self._names.get(slot)
        if name is None or name.node is not node:
            if name is not None:
                self._invalidate(name.node)
            name = self._names[slot] = _Name(node)
        is_leased = found_at is not None and (name.is_leased or len(self._names) <= MAX_NAMES)
        name.is_leased |= is_leased
        name.is_roots = is_leased and status.st_uid == 0 != self._uid and node.kind != stat.S_IFDIR
        name.until_s = max(name.until_s, now + (self.held_s if is_leased else self._period_s))
        return is_leased

    def record_attributes(self, node: Inode, status: os.stat_result, now: float) -> bool:
        """Like `record`, for a reply with attributes only. The attributes get a lease only if the name has one."""
        self.record_unleased(node, status)
        if node is self._nodes.root:
            self._root_until_s = now + self.held_s + self._period_s
            return True
        if (name := self._leased_name(node)) is not None:
            name.until_s = now + self.held_s
        return name is not None

    def record_unleased(self, node: Inode, status: os.stat_result) -> None:
        """Like `record_attributes`, for a reply that gets no lease."""
        if node.has_open_lease and node.told != facts_of(status):
            self._invalidate(node)
        node.told = facts_of(status) if is_settled(status) else _UNSETTLED

    def record_missing(self, directory: Inode, name: bytes, now: float) -> bool:
        """Record a failed lookup. Returns whether the kernel may cache it under a lease."""
        status, missing = os.stat(directory.fd), self._missing.get(directory.id)
        if missing is None:
            if len(self._missing) >= MAX_SEARCHED_DIRECTORIES or not is_settled(status):
                return False
            missing = self._missing[directory.id] = _Missing(status.st_ctime_ns)
        if missing.ctime_ns != status.st_ctime_ns or len(missing.names) >= MAX_MISSING_NAMES:
            return False
        missing.names.add(name)
        missing.until_s = now + self.held_s
        return True

    def record_listing(self, directory: Inode, names: Iterable[bytes], now: float) -> bool:
        """Record a directory lease, after `record_missing`. Returns whether the kernel may cache all other names."""
        missing = self._missing.get(directory.id)
        if missing is None or missing.ctime_ns != os.stat(directory.fd).st_ctime_ns:
            return False
        missing.listed = set(names) if missing.listed is None else missing.listed.intersection(names)
        missing.until_s = now + self.held_s
        return True

    def record_open(self, node: Inode, status: os.stat_result) -> bool:
        """Returns whether the file may get an open lease. If so, an invalidation will end that lease in time."""
        may = self._leased_name(node) is not None and node.told == facts_of(status) and self.shows_changes(status)
        node.has_open_lease |= may
        return may

    def shows_changes(self, status: os.stat_result) -> bool:
        """Whether any further change of the file's contents will alter its ctime."""
        return is_settled(status) and (self.mapped is None or self.mapped.is_safe(status))

    def distrust_pages(self, node_id: int) -> None:
        """The file may have changed without a new ctime: have the next open drop its cached pages."""
        if (node := self._nodes.known(node_id)) is not None and node.pages[0] > 0:
            node.pages = UNKNOWN_CTIME, node.pages[1]
            self._invalidate(node)

    def renamed_directory(self, parent: int, name: bytes) -> bytes | None:
        """The path of a directory that was renamed to `name`; None unless the kernel knows it."""
        with contextlib.suppress(OSError):  # it is gone again
            directory = self._nodes.get(parent).fd
            if self._nodes.knows(os.stat(name, dir_fd=directory, follow_symlinks=False)):
                return os.path.join(os.readlink(b"%d" % directory), name)
        return None

    def node_at(self, slot: Slot) -> int | None:
        """The node id that the kernel may have cached for this name, which can be MISSING."""
        if (name := self._names.get(slot)) is not None:
            return name.node.id
        missing = self._missing.get(slot[0])
        return MISSING if missing is not None and missing.has(slot[1]) else None

    def left_s(self, node: Inode, now: float) -> float:
        """Seconds left on the lease for the attributes of `node`; 0 if there is none."""
        name = self._leased_name(node)
        return max(0.0, name.until_s - now) if name is not None and node.told else 0.0

    def renamed(self, old: Slot, new: Slot, now: float) -> None:
        """Swap the entries of two names after the guest has renamed or exchanged them."""
        for slot, name in ((new, self._names.pop(old, None)), (old, self._names.pop(new, None))):
            if name is not None:
                self._names[slot] = name

    def wait_s(self, now: float) -> float | None:
        """Seconds until `poll` has a check to run; None if nothing is cached."""
        is_any_cached = self._names or self._missing or now < self._root_until_s
        return max(0.0, self._due_s() - now) if is_any_cached else None

    def poll(self, now: float) -> bytes:
        """Run a check if one is due, and return the invalidations to send."""
        if now >= self._due_s():
            self.check(now, with_roots=now >= self._all_checked_s + _SYSTEM_PERIODS * self._period_s)
        return self.take()

    def take(self) -> bytes:
        """The queued invalidations."""
        if not self._invalidations:
            return b""
        invalidations = bytes(self._invalidations)
        self._invalidations.clear()
        return invalidations

    def check(self, now: float, *, with_roots: bool = True) -> None:
        """Queue invalidations for whatever has changed, which `poll` returns. Blocks as long as stat(2) does."""
        self._checked_s = now
        if with_roots:
            self._all_checked_s = now
        for key in self.mapped.update() if self.mapped is not None else ():
            if (node := self._nodes.with_key(key)) is not None:
                self.distrust_pages(node.id)
        root = self._nodes.root
        if root.told and root.told != facts_of(os.stat(root.fd)):
            self._invalidate(root)
        # A lease ends later for the kernel, which counts from the arrival of the reply.
        expired_s = now - self._period_s
        names = (entry for entry in self._names.items() if with_roots or not entry[1].is_roots)
        for slot in [slot for slot, name in names if not self._stays(slot, name, expired_s)]:
            del self._names[slot]
        for directory, missing in list(self._missing.items()):
            if missing.until_s <= expired_s or not self._are_missing(directory, missing):
                del self._missing[directory]

    def _due_s(self) -> float:
        return self._checked_s + (RESTING_S if self.is_resting() else self._period_s)

    def _stays(self, slot: Slot, name: _Name, expired_s: float) -> bool:
        """Queue the invalidations for one name. Returns whether the kernel may still have it cached afterwards."""
        node = name.node
        if name.until_s <= expired_s or self._nodes.known(node.id) is None:
            if node.has_open_lease:
                self._invalidate(node)
            return False
        try:
            status = os.stat(slot[1], dir_fd=self._nodes.get(slot[0]).fd, follow_symlinks=False)
        except OSError:  # the kernel's own lookup will get the error
            status = None
        if status is not None and node.is_like(status):
            if not node.told or node.told == facts_of(status):
                return True
            if node.kind == stat.S_IFDIR or not self.expiry.has_expire_only:
                self._invalidate(node)
                return True
        # The name of a changed file expires too. That waits for a lookup in progress, whose inode does not exist yet.
        self._invalidations += self.expiry.message(*slot, node.id)
        self._invalidate(node)
        return False

    def _are_missing(self, directory: int, missing: _Missing) -> bool:
        """Queue the invalidations for one directory. Returns whether the kernel may still cache names as missing."""
        try:
            status = os.stat(fd := self._nodes.get(directory).fd)
        except OSError:
            return False  # the directory is gone, and its own name expires
        if status.st_ctime_ns == missing.ctime_ns:
            return True
        names, missing.names = missing.names, set()
        if missing.listed is not None:
            with contextlib.suppress(OSError):  # the user may no longer read it; the next check tries again
                names |= set(os.listdir(b"%d" % fd)) - missing.listed
                missing.ctime_ns = status.st_ctime_ns if is_settled(status) else UNKNOWN_CTIME
        for name in names:
            self._invalidations += self.expiry.message(directory, name, self.node_at((directory, name)) or MISSING)
        return missing.listed is not None

    def _leased_name(self, node: Inode) -> _Name | None:
        name = self._names.get(slot_of(node))
        return name if name is not None and name.node is node and name.is_leased else None

    def _invalidate(self, node: Inode) -> None:
        node.told, node.has_open_lease = (), False
        self._invalidations += invalidate_attributes(node.id)


Leases = AttrLeases | StandingLeases
