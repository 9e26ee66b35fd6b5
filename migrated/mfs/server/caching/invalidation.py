"""Invalidates the host kernel's cache when files change at home.

inotify watches the directories and files that the guest uses. A change produces an invalidation only if the kernel may
still have the entry cached and the guest did not make the change itself. The host caches nothing of a directory that
the user may not read, for which no watch is left, or which other machines can change.
"""

import contextlib
import errno
import logging
import os
import stat
import time
from collections import deque
from collections.abc import Callable, Iterable
from typing import Final

from migrated.linux import fs_syscalls
from migrated.linux.disks.file_systems import is_changed_elsewhere
from migrated.linux.fs_syscalls import ATTRIB, CLOSE_WRITE, CREATE, DIRECTORY_EVENTS, MODIFY
from migrated.linux.limits.notify_account import inotify_instance
from migrated.linux.limits.shortage import is_shortage
from migrated.mfs.protocol.fuse_wire import invalidate_attributes, invalidate_in_proxy, invalidate_pages, split_messages
from migrated.mfs.protocol.inode import Inode
from migrated.mfs.protocol.invalidation_order import InvalidationOrder, stale_pages
from migrated.mfs.server.caching.attr_leases import MISSING, Slot, slot_of, version_of
from migrated.mfs.server.caching.data_files import DataFiles, Told
from migrated.mfs.server.caching.dir_lease_table import DirLeaseTable
from migrated.mfs.server.caching.file_watches import FileWatches, present_status
from migrated.mfs.server.caching.mount_changes import MountChanges
from migrated.mfs.server.caching.own_change import NAME_EVENTS, NO_CHANGE, OwnChange
from migrated.mfs.server.caching.refresh import differs_from_reply, needs_reply, refresh
from migrated.mfs.server.caching.removed_nodes import RemovedNodes
from migrated.mfs.server.standing.leases import Leases, StandingLeases
from migrated.mfs.server.standing.mapped_files import SearchingOrder
from migrated.mfs.server.standing.order import StandingOrder
from migrated.mfs.server.standing.reported_names import ReportedNames

_log = logging.getLogger(__name__)
MAX_DIRECTORIES: Final = 1 << 16
MAX_CHANGED_FILES: Final = 4096
"""Limit on the open files remembered as changed since the last lock, whose cached pages the next lock drops."""
_RENAMED: Final = 0x40000080  # IN_ISDIR, IN_MOVED_TO
_RENAMED_MAX: Final = 64
_IGNORED: Final = 0x8000


class Invalidator:
    """The invalidations of one connection. `believed_s` is the cache timeout of entries without an attribute lease.

    The constructor raises OSError if there is no inotify instance.
    """

    def __init__(self, believed_s: float, promises: Leases) -> None:
        self.fd = inotify_instance()
        self._mounts: MountChanges | None = None
        self._cache_s = believed_s
        self._attr_leases = promises
        self._standing = promises if isinstance(promises, StandingLeases) else None
        self._events = DIRECTORY_EVENTS | (CLOSE_WRITE if self._standing else 0)
        self._directories: dict[int, int] = {}
        self._watched: dict[int, int] = {}  # by node id: the watch descriptor, or 0 if adding the watch failed
        self._lacking: set[int] = set()  # the directories and files whose changes no watch reports
        self._has_warned = False
        self._files = FileWatches(self.fd, self._events & CLOSE_WRITE)
        self._known: set[int] = set()  # the nodes that the kernel has been sent, and has not forgotten
        self._sent: dict[tuple[int, bytes], int] = {}
        self._sent_before: dict[tuple[int, bytes], int] = {}
        self._prefetched: dict[tuple[int, bytes], int] = {}
        self._prefetched_until = 0.0
        self._rotated_at = time.monotonic()
        self._uncached: set[int] = set()  # the files whose size and times the kernel must ask for before their use
        self.awaiting: set[int] = set()  # the nodes that need a reply, and of which the kernel has no attributes or ACL
        self._changed: set[Inode] = set()
        self._written: set[int] = set()  # the files that the guest has written since the last poll
        self._open: dict[Slot, Inode] = {}  # their names may have left the kernel's cache
        self._displaced: set[int] = set()  # the nodes of which a process at home has removed or replaced a name
        self._invalidations = bytearray()
        self.order: InvalidationOrder | None = None
        self.dir_leases: DirLeaseTable | None = None
        self._renamed: deque[tuple[int, bytes]] = deque(maxlen=_RENAMED_MAX)
        self.removed = RemovedNodes(promises.nodes)
        self.data_files: DataFiles | None = None
        promises.nodes.on_forget = self._forget
        if self._standing is not None:
            self._standing.reported = ReportedNames(self._files, self.enter)

    def close(self) -> None:
        """Close the inotify descriptor."""
        if self._mounts is not None:
            self._mounts.close()
        os.close(self.fd)
        if self._standing is not None and self._standing.reported is not None:
            self._standing.reported.close()

    def keep(self, order: InvalidationOrder) -> None:
        """From now on, keep the home shim's messages from overtaking invalidations."""
        self.order, self._mounts = order, MountChanges(self.fd)
        order.watches(self._mounts.fd)
        if isinstance(order, SearchingOrder):
            self.data_files = DataFiles(order.mapped, order)
        if self._standing is not None:
            self._standing.is_resting = order.is_resting
            if isinstance(order, StandingOrder):
                self._standing.mapped = order.mapped
                self.removed.look_up = order.tell_renamed

    def answer(self, order: InvalidationOrder, after_check: Callable[[], None] = lambda: None) -> None:
        """Handle the home shim's request to flush invalidations. `after_check` may add some to the leases."""
        question = order.question()
        self.poll()
        if self._standing is not None and order.takes_check():
            self._standing.check(time.monotonic())
        after_check()
        if self._standing is not None:
            self.poll_leases()
        if order.takes_announcement():
            self._refresh_stored()
        self._invalidations += order.answer(question)

    def wait_s(self, now: float) -> float | None:
        """Seconds until `poll_leases` has work; None if it has none."""
        waits_s = self._attr_leases.wait_s(now), self.removed.wait_s(now)
        return min((one for one in waits_s if one is not None), default=None)

    def poll_leases(self) -> None:
        """Queue the invalidations that the attribute leases have, so that the next flush waits for them too."""
        now = time.monotonic()
        self._add_invalidations(self._attr_leases.poll(now))
        if self.removed.look_up is not None and self.removed.is_due(now):
            messages, paths = self.removed.poll(now)
            self._add_invalidations(messages)  # first, so that the shim's message waits for them
            for path in paths:
                self.removed.look_up(path)

    def _add_invalidations(self, invalidations: bytes) -> None:
        if invalidations:
            self._invalidations += invalidations
            if self.order is not None:
                self.order.has_taken(is_news=True)

    def record(self, node: Inode) -> None:
        """Record that `node` has just been sent to the kernel, and watch its directory."""
        self._uncached.discard(node.id)
        self.awaiting.discard(node.id)
        parent = node.parent
        if parent is None:
            return
        if parent.id not in self._watched:
            self._add(parent)
        self._sent[parent.id, node.name] = node.id
        self._known.add(node.id)

    def enter(self, directory: Inode) -> bool:
        """Watch a directory before its contents are sent to the host. Returns whether it is watched."""
        if directory.id not in self._watched:
            self._add(directory)
        return bool(self._watched.get(directory.id)) and directory.id not in self._lacking

    def watch_file(self, node: Inode, status: os.stat_result) -> None:
        """Watch a node before `status` is sent, for the changes that its parent's watch misses (see file_watches)."""
        is_unentered = node.kind == stat.S_IFDIR and node.parent is not None and node.id not in self._watched
        if (is_unentered or node.kind in (stat.S_IFREG, stat.S_IFLNK)) and not node.is_inherited:
            if self._files.covers(node, status):
                self._lacking.discard(node.id)
            else:
                self._lacking.add(node.id)

    def lacks_watch(self, node: Inode) -> bool:
        """Whether a change of the node or of its directory may go unreported, so that the host must not cache it."""
        if node.parent is not None and node.parent.id not in self._watched:
            self._add(node.parent)
        if node.kind == stat.S_IFDIR and node.parent is not None and node.key[0] != node.parent.key[0]:
            self.enter(node)  # it is the root of another file system
        return node.id in self._lacking or (node.parent is not None and node.parent.id in self._lacking)

    def listed(self, told: dict[tuple[int, bytes], int]) -> None:
        """Record that directory entries were sent to the kernel. Call `enter` for their directory first.

        `told` maps each (directory id, name) to its node id.
        """
        self._uncached.difference_update(told.values())
        self._sent.update(told)
        self._known.update(told.values())

    def awaits(self, directory: Inode, name: bytes) -> bool:
        """Record a failed lookup. Returns whether the name will be invalidated when it appears."""
        if directory.id not in self._watched:
            self._add(directory)
            return False  # the name may have appeared before the watch was added
        self._rotate()
        self._sent[directory.id, name] = MISSING
        return self.enter(directory)

    def record_prefetched(self, node: Inode, held_s: float) -> None:
        """Record that `node` was prefetched, so that the proxy may pass it to the kernel within `held_s`."""
        if node.parent is not None:
            self._prefetched[node.parent.id, node.name] = node.id
            self._prefetched_until = time.monotonic() + held_s + self._cache_s

    def renamed(self, old: Slot, new: Slot, *, is_exchange: bool) -> None:
        """Record that the guest has renamed or exchanged two names, which its kernel will do in its cache too.

        If a process at home has just replaced one, the kernel moves the wrong file to the other name.
        """
        for slot, node_id in ((new, self._node_of(*old)), (old, self._node_of(*new))):
            self._sent[slot] = node_id or MISSING
            node = self._attr_leases.nodes.known(node_id or MISSING) if slot == new or is_exchange else None
            if node is not None and self._attr_leases.nodes.status_at(*slot, node) is None:
                self._add_invalidations(self._attr_leases.expiry.message(*slot, node.id))

    def writes(self, node_id: int) -> None:
        """Record that the guest has written to this file.

        After a write the host's kernel discards its cached size and times by itself. So changes to the file's contents
        need no invalidation until its attributes are sent again.
        """
        self._uncached.add(node_id)
        self._written.add(node_id)
        self._mark_changed(node_id)
        self.dropped(node_id)

    def opened(self, node: Inode, status: os.stat_result, *, keeps_pages: bool) -> None:
        """Record an open of a regular file, before its reply."""
        self._open[slot_of(node)] = node
        node.has_old_pages &= keeps_pages and node.handles > 1
        if node.handles == 1:
            node.has_grown = False  # it may get pages without a READ
            version = version_of(status)
            has_no_old_size = node.told[: len(version)] in ((), version)  # the kernel may have ignored what it was told
            node.emptied_at = version if has_no_old_size and not (keeps_pages or node.is_uncached) else ()

    def check_name(self, node: Inode) -> None:
        """Raises ESTALE if the kernel may have reached a file by a name that it has lost. The kernel then retries once.

        The invalidation of a name waits for its directory, so a job that makes a lock file there can overtake it.
        """
        nodes, slot = self._attr_leases.nodes, slot_of(node)
        if node.id in self._displaced and slot not in nodes.contested and nodes.status_at(*slot, node) is None:
            self._displaced.remove(node.id)
            nodes.contested.append(slot)
            raise OSError(errno.ESTALE, "the file has moved")

    def is_uncached(self, node_id: int) -> bool:
        """Whether the kernel must ask for the size and times of this file."""
        return node_id in self._uncached

    def before_attributes(self, node_id: int) -> None:
        """Call this before reading the attributes of a file for a reply, which tells of all writes so far.

        Otherwise their events would become an invalidation right after that reply. The kernel may then ignore the
        reply, and read from pages that are out of date.
        """
        self._uncached.add(node_id)
        self.poll()

    def poll(self, own: OwnChange = NO_CHANGE) -> None:
        """Turn pending inotify events into invalidations, except those that the guest has just caused by `own`."""
        self._rotate()
        known, is_amended, is_displaced = len(self._invalidations), False, False
        stale: set[int] = set()
        touched: set[int] = set()
        lost: set[tuple[int, bytes]] = set()
        if self.order is not None:
            self.order.takes_events()
        for name in () if self._mounts is None else self._mounts.take():
            is_amended |= self._expire_mount_point(name)
        for number, mask, name in fs_syscalls.inotify_events(self.fd):
            directory = self._directories.get(number)
            if (file := self._files.node_of(number)) is not None:
                self._handle_file_event(file, mask, stale, is_own=(is_own := own.concerns(file, mask)))
                if is_own:
                    touched.add(file.id)
                continue
            if directory is None or mask & _IGNORED:
                self._handle_other_event(number, stale)
            if mask & CLOSE_WRITE:  # on tmpfs, a store to a page that was read first changes no time
                if directory is not None and self._standing and (node_id := self._node_of(directory, name)):
                    self._standing.distrust_pages(node_id)
                continue
            node_id = None if directory is None else self._node_of(directory, name)
            is_own = directory is not None and own.takes((directory, name), node_id, mask)
            if self.dir_leases is not None and self.dir_leases.handle_event(number, mask, name):
                is_amended |= not (is_own and mask & NAME_EVENTS)
            if directory is None:
                continue
            if self._standing is not None:
                self._standing.changed_in(directory, name, is_invalidated=not is_own)
            if not name:
                continue
            if mask & MODIFY and (opened := self._open.get((directory, name))) is not None:
                self._mark_changed(opened.id)
            if is_own:
                self._mark_changed(node_id)  # a process at home may have changed it too
                if node_id is not None and not mask & NAME_EVENTS:
                    touched.add(node_id)
                continue
            self._note_news(node_id or MISSING, directory, name)
            if mask & _RENAMED == _RENAMED:
                self._renamed.append((directory, name))
            if mask & MODIFY:
                self._mark_changed(node_id)
            if mask & NAME_EVENTS:
                stale.add(directory)
                if not mask & CREATE:
                    lost.add((directory, name))
                if node_id is not None:
                    self._invalidations += self._attr_leases.expiry.message(directory, name, node_id)
                    stale.add(node_id)
                    if node_id in self._known:
                        self._displaced.add(node_id)
                        is_displaced = True
            elif node_id is not None and (mask & ATTRIB or node_id not in self._uncached):
                stale.add(node_id)
        for node_id in stale.union(one for one in touched - self._uncached if self._is_changed_since_reply(one, own)):
            self._invalidate(node_id)
        self._written.clear()
        if is_amended and is_displaced:  # the proxy tells of a lost name without asking
            self._refresh_stored()
        if lost:
            self.removed.lost(lost)
        if self._standing is not None:
            self._invalidations += self._standing.take()
            self._tell_renamed(self._standing)
        if self.order is not None:
            self.order.has_taken(is_news=is_amended or len(self._invalidations) > known)

    def _is_changed_since_reply(self, node_id: int, own: OwnChange) -> bool:
        if (node := self._attr_leases.nodes.known(node_id)) is None or (status := present_status(node)) is None:
            return False
        return differs_from_reply(node, status, with_ctime=own.tells_ctime)

    def _invalidate(self, node_id: int) -> None:
        """Invalidate a node's attributes. In a kernel that has none, that could only hide a reply (see refresh)."""
        if node_id in self.awaiting:
            self._invalidations += invalidate_in_proxy(node_id)
        else:
            self._invalidations += invalidate_attributes(node_id)
            node = self._attr_leases.nodes.known(node_id)
            if node is not None and (status := present_status(node)) is not None and needs_reply(node, status):
                self.awaiting.add(node_id)
        self.dropped(node_id)

    def _expire_mount_point(self, name: bytes) -> bool:
        """Expire this name in every directory. Returns whether a directory lease has been amended."""
        for directory in list(self._watched):
            if (node_id := self._node_of(directory, name)) is not None and node_id != MISSING:
                self._invalidations += self._attr_leases.expiry.message(directory, name, node_id)
        leases = self.dir_leases
        return bool(name and leases and sum(leases.handle_event(number, 0, name) for number in leases.given))

    def _handle_file_event(self, file: Inode, mask: int, stale: set[int], *, is_own: bool) -> None:
        """Most of these repeat an event of the file's directory."""
        leases = self._standing
        if mask & _IGNORED:
            self._files.forget(file.id)
        if leases is not None and leases.is_covered(file.id):
            leases.uncover(file.id)
            leases.distrust_pages(file.id)
            stale.add(file.id)
        elif leases is not None and mask & CLOSE_WRITE:
            leases.distrust_pages(file.id)
        if mask & MODIFY:
            self._mark_changed(file.id)
        if not is_own and mask & (ATTRIB | MODIFY | NAME_EVENTS):
            self._note_news(file.id)
        if not is_own and (mask & (ATTRIB | NAME_EVENTS) or (mask & MODIFY and file.id not in self._uncached)):
            stale.add(file.id)

    def _note_news(self, node_id: int, directory: int = 0, name: bytes = b"") -> None:
        if self.data_files is not None and node_id not in self._written:
            self.data_files.note_news(node_id, directory, name)

    def _refresh_stored(self, but: int = 0) -> None:
        """Drop the pages that a mapping at home may have overwritten."""
        if self.data_files is not None:
            self._refresh(self.data_files.check(but), stale_pages, is_lock=False)

    def _handle_other_event(self, number: int, stale: set[int]) -> None:
        """Handle an overflow of the queue, or the end of a directory's watch."""
        leases = self._standing
        if number < 0:
            self.removed.lost(None)
            self._expire_all(stale)
            if leases is not None:
                leases.lost_events()
        elif (directory := self._directories.pop(number, None)) is not None:
            del self._watched[directory]
            if (node := self._attr_leases.nodes.known(directory)) is not None and node.fd < 0:
                self._attr_leases.nodes.removed(node)  # another directory may get its numbers
            if leases is not None:
                leases.uncover(directory)
                leases.lost_events()

    def _expire_all(self, stale: set[int]) -> None:
        """Events are lost, so any cached name may have changed. Standing leases compare theirs instead."""
        cached = self._prefetched | self._sent_before | self._sent
        if self._standing is None:
            nodes = filter(None, map(self._attr_leases.nodes.known, self._known))
            cached |= {slot_of(node): node.id for node in nodes if node.parent is not None}
        for (directory, name), node_id in cached.items():
            self._invalidations += self._attr_leases.expiry.message(directory, name, node_id)
            stale.add(directory)
            if node_id != MISSING:
                stale.add(node_id)
                self._mark_changed(node_id)

    def _forget(self, node_id: int) -> None:
        """The kernel has forgotten the node, which needs no watch any more."""
        self._known.discard(node_id)
        self.awaiting.discard(node_id)
        self._lacking.discard(node_id)
        self._displaced.discard(node_id)
        self._files.forget(node_id)
        if self._standing is not None:
            self._standing.uncover(node_id)
        if (number := self._watched.pop(node_id, 0)) and self._directories.get(number) == node_id:
            del self._directories[number]
            with contextlib.suppress(OSError):  # the directory is gone, and its watch with it
                fs_syscalls.inotify_rm_watch(self.fd, number)

    def _tell_renamed(self, leases: StandingLeases) -> None:
        for parent, name in self.take_renamed():
            if isinstance(self.order, StandingOrder) and (path := leases.renamed_directory(parent, name)):
                self.order.tell_renamed(path)

    def gained(self, node_id: int) -> bytes:
        """Return the invalidations to send before the guest learns that it has acquired a lock on this file.

        They drop the host's cached pages of this file, and of other open files that the lock may protect, so that
        the guest reads what was written at home. The last message makes the reply wait for all earlier ones.
        """
        self.poll()
        locked = self._attr_leases.nodes.known(node_id)
        stored_to = () if self.data_files is None else self.data_files.check()
        self._refresh(filter(None, {locked, *self._take_changed(), *stored_to}), invalidate_pages)
        return self.take() + invalidate_pages(MISSING)

    def before_reply(self, about: int, own: OwnChange, told: Told, *, is_name: bool) -> bytes:
        """Return the invalidations to send before any other reply, since each can tell a job of a change at home.

        `is_name`: the request makes or removes a name. That may be a lock file, so pages are dropped as in `gained`.
        The attributes of the node that the reply is `about` are invalidated after it, or the kernel would ignore them.
        If others have changed what the reply has `told` of, that may announce a store to a mapping.
        """
        self.poll(own)
        if is_name:
            self._refresh(self._take_changed(), stale_pages)
        if self.data_files is not None and self.data_files.is_news(*told):
            self._refresh_stored(but=told[0])  # its new time makes the kernel drop its own pages
        if not self._invalidations:
            return b""
        later, earlier = invalidate_attributes(about), bytearray()
        for message in split_messages(self.take()):
            (self._invalidations if message == later else earlier).extend(message)
        return bytes(earlier)

    def _take_changed(self) -> set[Inode]:
        """The pages of a closed file are checked when it is opened."""
        changed, self._changed = self._changed, set()
        return {node for node in changed if node.handles}

    def _refresh(self, nodes: Iterable[Inode], drop_pages: Callable[[int], bytes], *, is_lock: bool = True) -> None:
        for node in nodes:
            if messages := refresh(node, drop_pages, will_ask=not is_lock and node.id in self._uncached):
                self._add_invalidations(messages)
                self.dropped(node.id)
        if self._standing is not None:
            self._add_invalidations(self._standing.take())

    def dropped(self, node_id: int) -> None:
        """Record that the kernel must ask for the size of this file. If it is in use, writes need no invalidation."""
        if (node := self._used_node(node_id)) is not None:
            self._uncached.add(node_id)
            self._attr_leases.dropped(node)

    def _used_node(self, node_id: int) -> Inode | None:
        """A job may follow a file with an open for each read."""
        node = self._attr_leases.nodes.known(node_id)
        return node if node is not None and (node.used_fd >= 0 or node.is_followed) else None

    def _open_node(self, node_id: int) -> Inode | None:
        node = self._attr_leases.nodes.known(node_id)
        return node if node is not None and node.used_fd >= 0 else None

    def take_renamed(self) -> list[tuple[int, bytes]]:
        """Take the new names of directories renamed at home, as pairs of parent node id and name."""
        renamed = list(self._renamed)
        self._renamed.clear()
        return renamed

    def take(self) -> bytes:
        """Take the queued invalidations."""
        invalidations = bytes(self._invalidations)
        self._invalidations.clear()
        return invalidations

    def _node_of(self, directory: int, name: bytes) -> int | None:
        slot = directory, name
        told = self._sent.get(slot) or self._sent_before.get(slot) or self._prefetched.get(slot)
        return told or self._attr_leases.node_at(slot)

    def _mark_changed(self, node_id: int | None) -> None:
        if node_id is not None and len(self._changed) < MAX_CHANGED_FILES and (node := self._open_node(node_id)):
            self._changed.add(node)

    def _add(self, directory: Inode) -> None:
        if directory.fd < 0:
            return
        self._watched[directory.id] = 0
        self._lacking.discard(directory.id)
        try:
            if is_changed_elsewhere(directory.fd):
                self._lacking.add(directory.id)
            if len(self._directories) >= MAX_DIRECTORIES:
                raise OSError(errno.ENOSPC, f"it watches {MAX_DIRECTORIES} directories")
            number = fs_syscalls.inotify_add_watch(self.fd, str(directory.fd), self._events)
        except OSError as error:
            if is_shortage(error) and not self._has_warned:  # otherwise the user may not read it
                self._has_warned = True
                _log.warning("mfs.no_watch_left", extra={"why": error.strerror, "watches": len(self._directories)})
            self._lacking.add(directory.id)
            self._add_invalidations(invalidate_attributes(directory.id))
            return
        self._files.hand_over(number)
        self._directories[number], self._watched[directory.id] = directory.id, number
        self._note_news(directory.id)

    def _rotate(self) -> None:
        now = time.monotonic()
        if now - self._rotated_at > self._cache_s:
            self._sent_before, self._sent = self._sent, {}
            # The event of the guest's own write must not become an invalidation of an open file (see refresh).
            self._uncached = set(filter(self._used_node, self._uncached))
            self._open = {slot_of(node): node for node in self._open.values() if node.handles}
            self._changed = self._take_changed()
            self._rotated_at = now
            if now > self._prefetched_until:
                self._prefetched.clear()
