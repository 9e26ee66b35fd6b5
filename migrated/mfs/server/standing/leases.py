"""The attribute leases of a standing connection, on which new jobs start and must see all that has happened at home.

Unlike `AttrLeases`, this table has every name and every attribute that the host's kernel may have cached, however
briefly. `check` runs before a job starts, and periodically. It compares a name with the file system, at the cost of one
stat(2), if inotify has reported it or does not cover it (see reported_names). `now` is in monotonic seconds.
"""

import contextlib
import errno
import operator
import os
import stat
from collections.abc import Callable, Iterable
from typing import Final

from migrated.mfs.protocol.fuse_wire import invalidate_attributes
from migrated.mfs.protocol.inode import UNKNOWN_CTIME, Inode, Key
from migrated.mfs.server.caching.attr_leases import (
    MISSING,
    AttrLeases,
    NameExpiry,
    Slot,
    facts_of,
    is_settled,
    slot_of,
    version_of,
)
from migrated.mfs.server.inode_table import NodeTable
from migrated.mfs.server.standing.mapped_files import MappedForWriting
from migrated.mfs.server.standing.reported_names import ReportedNames

STANDING_LEASE_S: Final = 60
LONG_LEASE_S: Final = 300
"""For what inotify covers, which costs nothing at a check."""
COMPILER_LEASE_S: Final = 3600
"""The same in a compiler jail, where it must outlast the pauses between builds. A compiler ignores access times."""
MAX_NAMES: Final = 4096
"""Limits the cost of a check to about 10 ms. Further names get no lease, and leave the table after two periods."""
MAX_SEARCHED_DIRECTORIES, MAX_MISSING_NAMES = 1024, 1024
"""Limits on the directories that have cached missing names, and on those names in each."""
RESTING_S: Final = 15.0
"""Interval of the checks while no job may be waiting for a change. They end leases."""
_UNSETTLED: Final = (-1,)
"""Is appended to attributes that may change without a new ctime, so that they are equal to none."""


class _Name:
    __slots__ = ("ctime_ns", "is_leased", "node", "until_s")

    def __init__(self, node: Inode, ctime_ns: int) -> None:
        self.node = node
        self.ctime_ns = ctime_ns
        self.is_leased = False
        self.until_s = 0.0


class _Missing:
    """The names that are cached as missing in one directory. They were last compared when it had `ctime_ns`.

    If the proxy has had a listing, any name outside `listed` may be cached too. `is_covered`: by inotify.
    """

    __slots__ = ("ctime_ns", "is_covered", "listed", "names", "until_s")

    def __init__(self, *, is_covered: bool) -> None:
        self.ctime_ns = UNKNOWN_CTIME
        self.is_covered = is_covered
        self.names: set[bytes] = set()
        self.listed: set[bytes] | None = None
        self.until_s = 0.0

    def has(self, name: bytes) -> bool:
        return name in self.names or (self.listed is not None and name not in self.listed)


class StandingLeases:
    """What the host's kernel may have cached. Without a lease, it caches a name or attributes for `period_s`.

    `long_s` is the length of a lease for what inotify covers.
    """

    are_enabled: Final = True
    held_s: Final = STANDING_LEASE_S

    def __init__(self, nodes: NodeTable, period_s: float, long_s: int) -> None:
        self.expiry = NameExpiry(nodes)
        self.is_resting: Callable[[], bool] = lambda: False
        self.is_paused = False
        """Whether the periodic checks are left out."""
        self.on_change: Callable[[Key | None], None] = lambda key: None
        """Is given each file that may have changed or lost a name; None for all that were below a directory."""
        self.mapped: MappedForWriting | None = None
        self.nodes, self._long_s = nodes, long_s
        self._period_s, self._facts_of = period_s, facts_of
        self._names: dict[Slot, _Name] = {}
        self._missing: dict[int, _Missing] = {}
        self.reported: ReportedNames | None = None
        self._covered: dict[int, Slot] = {}
        """By node id: the name whose changes inotify reports."""
        self._uncovered: set[Slot] = set()
        self._suspects: set[Slot] = set()
        """The names that only the next check compares: they were reported, or may have changed before their watch."""
        self._has_lost_events = self._serves_compilers = False
        self._checked_s = self._expired_s = self._root_until_s = 0.0
        self._invalidations = bytearray()

    def serve_compilers(self) -> None:
        """A compiler waits for no change, and ignores access times, which would end a lease at a first read."""
        self.is_resting, self._serves_compilers = lambda: True, True
        self._facts_of = operator.attrgetter("st_ctime_ns", "st_mtime_ns", "st_size", "st_blocks")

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
                self._drop(slot)
            name = self._names[slot] = _Name(node, status.st_ctime_ns)
            self._uncovered.add(slot)
        is_leased = found_at is not None and (name.is_leased or len(self._names) <= MAX_NAMES)
        if is_leased and not name.is_leased:
            name.is_leased = True
            self._cover(slot, node, status)
        name.until_s = max(name.until_s, now + (self.lease_s(node) if is_leased else self._period_s))
        return is_leased

    def lease_s(self, node: Inode) -> int:
        """The length of the lease that `node` has just got."""
        return self._long_s if node.id in self._covered or node is self.nodes.root else self.held_s

    def record_attributes(self, node: Inode, status: os.stat_result, now: float) -> bool:
        """Like `record`, for a reply with attributes only. The attributes get a lease only if the name has one."""
        self.record_unleased(node, status)
        if node is self.nodes.root:
            self._root_until_s = now + self.lease_s(node) + self._period_s
            return True
        if (name := self._leased_name(node)) is not None:
            name.until_s = max(name.until_s, now + self.lease_s(node))
        return name is not None

    def record_unleased(self, node: Inode, status: os.stat_result) -> None:
        """Like `record_attributes`, for a reply that gets no lease."""
        if node.has_open_lease and node.told != self._facts_of(status):
            self._invalidate(node)
        node.told = self._facts_of(status) + (() if is_settled(status) else _UNSETTLED)

    def dropped(self, node: Inode) -> None:
        """The kernel has dropped the attributes of this file in use, which must not be invalidated once more."""
        if node.has_open_lease:
            self._invalidate(node)
        elif self._is_open(node) or node.is_followed:
            node.told = ()

    def record_missing(self, directory: Inode, name: bytes, now: float) -> int:
        """Record a failed lookup. Returns for how many seconds the kernel may cache it."""
        if (missing := self._missing.get(directory.id)) is None:
            if len(self._missing) >= MAX_SEARCHED_DIRECTORIES:
                return 0
            is_covered = self.reported is not None and self.reported.covers_directory(directory)
            missing = self._missing[directory.id] = _Missing(is_covered=is_covered)
        if missing.listed is not None:
            missing.listed.discard(name)
        elif len(missing.names) < MAX_MISSING_NAMES:
            missing.names.add(name)
        else:
            return 0
        if (earlier := self._drop((directory.id, name))) is not None:
            self._invalidate(earlier.node)
        self._suspects.add((directory.id, name))
        lease_s = self._long_s if missing.is_covered else self.held_s
        missing.until_s = max(missing.until_s, now + lease_s)
        return lease_s

    def record_listing(self, directory: Inode, names: Iterable[bytes], now: float) -> bool:
        """Record a directory lease, after `record_missing`. Returns whether the kernel may cache all other names."""
        missing = self._missing.get(directory.id)
        if missing is None:
            return False
        missing.listed = set(names) if missing.listed is None else missing.listed.intersection(names)
        missing.until_s = now + self._long_s
        return True

    def record_open(self, node: Inode, status: os.stat_result) -> bool:
        """Returns whether the file may get an open lease. If so, an invalidation will end that lease in time."""
        may = self._leased_name(node) is not None and node.told == self._facts_of(status) and self.shows_changes(status)
        node.has_open_lease |= may
        return may

    def shows_changes(self, status: os.stat_result) -> bool:
        """Whether any further change of the file's contents will alter its ctime."""
        return is_settled(status) and (self.mapped is None or self.mapped.is_safe(status))

    def distrust_pages(self, node_id: int) -> None:
        """The file may have changed without a new ctime: have the next open drop its cached pages."""
        if (node := self.nodes.known(node_id)) is not None and node.pages[0] > 0:
            node.pages = UNKNOWN_CTIME, node.pages[1]
            if not self._is_open(node):
                self._invalidate(node)

    def changed_in(self, directory: int, name: bytes, *, is_invalidated: bool) -> None:
        """inotify has reported `name`, or with an empty one the directory itself.

        `is_invalidated` is False if the event was taken for the guest's own, which it may not have been.
        """
        if (directory, name) in self._names or (not is_invalidated and self.node_at((directory, name)) == MISSING):
            self._suspects.add((directory, name))
        if (slot := self._covered.get(directory)) is not None:
            self._suspects.add(slot)

    def is_covered(self, node_id: int) -> bool:
        """Whether the checks leave this node to inotify."""
        return node_id in self._covered

    def uncover(self, node_id: int) -> None:
        """Compare the node's name at each check from now on: its inode has changed, or has lost its watch."""
        if (missing := self._missing.get(node_id)) is not None:
            missing.is_covered = False
        if (slot := self._covered.pop(node_id, None)) is not None:
            self._uncovered.add(slot)

    def lost_events(self) -> None:
        """Have `poll` compare all names at once."""
        self._has_lost_events = True

    def renamed_directory(self, parent: int, name: bytes) -> bytes | None:
        """The path of a directory that was renamed to `name`; None unless the kernel knows it."""
        with contextlib.suppress(OSError):  # it is gone again
            directory = self.nodes.get(parent).fd
            if self.nodes.knows(os.stat(name, dir_fd=directory, follow_symlinks=False)):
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
        for slot, name in ((new, self._drop(old)), (old, self._drop(new))):
            if name is not None:
                self._names[slot] = name
                self._uncovered.add(slot)

    def wait_s(self, now: float) -> float | None:
        """Seconds until `poll` has a check to run; None if nothing is cached."""
        is_any_cached = self._names or self._missing or now < self._root_until_s
        return max(0.0, self._due_s() - now) if is_any_cached and not self.is_paused else None

    def poll(self, now: float) -> bytes:
        """Run a check if one is due, and return the invalidations to send."""
        if now >= self._due_s() and not self.is_paused:
            self.check(now)
        return self.take()

    def take(self) -> bytes:
        """The queued invalidations."""
        if not self._invalidations:
            return b""
        invalidations = bytes(self._invalidations)
        self._invalidations.clear()
        return invalidations

    def check(self, now: float) -> None:
        """Queue invalidations for whatever has changed, which `poll` returns. Blocks as long as stat(2) does."""
        self._checked_s = now
        is_full = self.reported is None or self.reported.takes_mount_change() or self._has_lost_events
        self._has_lost_events = False
        for key in self.mapped.update() if self.mapped is not None else ():
            if (node := self.nodes.with_key(key)) is not None:
                self.distrust_pages(node.id)
        root = self.nodes.root
        if root.told and root.told != self._facts_of(os.stat(root.fd)):
            self._invalidate(root)
        # A lease ends later for the kernel, which counts from the arrival of the reply.
        expired_s = now - self._period_s
        suspects, self._suspects = self._suspects, set()
        if now >= self._expired_s + RESTING_S:
            self._expired_s = now
            suspects.update(slot for slot, name in self._names.items() if name.until_s <= expired_s)
        for slot in list(self._names) if is_full else suspects | self._uncovered:
            if (name := self._names.get(slot)) is not None and not self._stays(slot, name, expired_s):
                self._drop(slot)
        for slot in suspects:
            if self.node_at(slot) == MISSING:
                self._expire_if_present(slot)
        for directory, missing in list(self._missing.items()):
            is_kept = missing.until_s > expired_s and self.nodes.known(directory) is not None
            if not (is_kept and ((missing.is_covered and not is_full) or self._are_missing(directory, missing))):
                del self._missing[directory]

    def _due_s(self) -> float:
        if self._has_lost_events:
            return 0.0
        return self._checked_s + (RESTING_S if self.is_resting() else self._period_s)

    def _cover(self, slot: Slot, node: Inode, status: os.stat_result) -> None:
        directory = self.nodes.known(slot[0])
        if self.reported is None or directory is None or node.id in self._covered:
            return
        if self.reported.covers(directory, node, status):
            self._covered[node.id] = slot
            self._uncovered.remove(slot)
            self._suspects.add(slot)

    def _drop(self, slot: Slot) -> _Name | None:
        if (name := self._names.pop(slot, None)) is None:
            return None
        self.on_change(None if name.node.kind == stat.S_IFDIR else name.node.key)
        if self._covered.get(name.node.id) == slot:
            del self._covered[name.node.id]
        self._uncovered.discard(slot)
        return name

    def _stays(self, slot: Slot, name: _Name, expired_s: float) -> bool:
        """Queue the invalidations for one name. Returns whether the kernel may still have it cached afterwards."""
        node = name.node
        if name.until_s <= expired_s or self.nodes.known(node.id) is None:
            if node.has_open_lease:
                self._invalidate(node)
            return False
        if (status := self.nodes.status_at(*slot, node)) is not None:
            if name.ctime_ns != status.st_ctime_ns:
                name.ctime_ns = status.st_ctime_ns
                self.on_change(node.key)
            if not node.told or node.told == self._facts_of(status):
                return True
            if self._is_open(node) and node.told[: len(version := version_of(status))] == version:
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
            status = os.stat(fd := self.nodes.get(directory).fd)
        except OSError:
            return False  # the directory is gone, and its own name expires
        if status.st_ctime_ns == missing.ctime_ns:
            return True
        names = set(missing.names)
        with contextlib.suppress(OSError):  # the user may no longer read it; the next check tries again
            if missing.listed is not None:
                names |= set(os.listdir(b"%d" % fd)) - missing.listed
            missing.ctime_ns = status.st_ctime_ns if is_settled(status) else UNKNOWN_CTIME
        for name in names:
            if (directory, name) not in self._names:
                self._expire_if_present((directory, name))
        return True

    def _expire_if_present(self, slot: Slot) -> None:
        try:
            os.stat(slot[1], dir_fd=self.nodes.get(slot[0]).fd, follow_symlinks=False)
        except OSError as error:
            if error.errno == errno.ENOENT:
                return
        self._missing[slot[0]].names.discard(slot[1])
        self._invalidations += self.expiry.message(*slot, MISSING)

    def _is_open(self, node: Inode) -> bool:
        """Whether a job has the file open, so that only a change may invalidate it (see caching/refresh)."""
        return node.used_fd >= 0 and not (node.has_open_lease or self._serves_compilers)

    def _leased_name(self, node: Inode) -> _Name | None:
        name = self._names.get(slot_of(node))
        return name if name is not None and name.node is node and name.is_leased else None

    def _invalidate(self, node: Inode) -> None:
        node.told, node.has_open_lease = (), False
        self._invalidations += invalidate_attributes(node.id)


Leases = AttrLeases | StandingLeases
