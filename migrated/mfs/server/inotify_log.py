"""An ordered log of what processes at home do to the files that a guest watches with inotify.

It mirrors the guest's watches on an inotify descriptor at home, and keeps the events until the host fetches them for
replay (see resources/inotify). The guest's own actions are left out, since the host's kernel reports those.
Whatever cannot be replayed is recorded in the ReplayState, on which the home shim acts.
"""

from __future__ import annotations

import os
import stat
import time
from collections.abc import Callable, Collection
from itertools import pairwise
from typing import Final

from migrated.linux import fs_syscalls
from migrated.linux.limits.notify_account import inotify_instance
from migrated.mfs.protocol.inode import Inode
from migrated.mfs.server.inode_table import NodeTable
from migrated.mfs.server.inotify_backlog import REPLAYED, InotifyBacklog, InotifyEvent

MODIFY, ATTRIB, CLOSE_WRITE, MOVED_FROM, MOVED_TO, CREATE, DELETE = 0x2, 0x4, 0x8, 0x40, 0x80, 0x100, 0x200
IS_DIRECTORY: Final = 0x40000000
EVENTS_MAX: Final = 1 << 16
"""With more events than this waiting, the process is recalled."""
FETCH_MAX: Final = 200
"""Events per fetch: as many as fit into an extended attribute."""
_DELETE_SELF, _MOVE_SELF, _OVERFLOW = 0x400, 0x800, 0x4000
_LOOK_S: Final = 0.5

_IsOwn = Callable[[Inode | None, int, bytes], bool]
"""Decides from the watched node, mask and name whether the guest itself caused an event."""


class InotifyLog:
    """The log of inotify events at home for one connection.

    Until the first `fetch`, events come from `old`: the tree's own inotify instances, which also hold events from
    before the move.
    """

    def __init__(self, nodes: NodeTable) -> None:
        self.old = InotifyBacklog()
        self._nodes = nodes
        self._fd = -1
        self._watched: dict[int, Inode] = {}  # by watch descriptor
        self._events: list[InotifyEvent] = []  # files identified by node id
        self._inherited: list[InotifyEvent] | None = []  # files identified by inode number
        self._has_read = self._gave_only_copy = False
        self._is_handed_over = False
        """Whether the host has fetched all events that came from `old`."""
        self._looked_s = 0.0

    def close(self) -> None:
        """Close the descriptors."""
        self.old.close()
        if self._fd >= 0:
            os.close(self._fd)

    @property
    def is_kept(self) -> bool:
        """Whether anything is watched."""
        return bool(self._watched or (self._inherited is not None and self.old.inodes))

    def watch(self, node_id: int, *, is_late: bool) -> None:
        """Start logging a node's events. `is_late` means that the guest's watch began earlier. Raises OSError."""
        mask = REPLAYED | _DELETE_SELF | self.old.kinds & _MOVE_SELF
        try:
            node = self._nodes.get(node_id)
            if self._fd < 0:
                self._fd = inotify_instance()
            self._watched[fs_syscalls.inotify_add_watch(self._fd, str(node.fd), mask)] = node
        except OSError:
            self.old.state.recall()
            raise
        is_inherited = self._inherited is not None and node.key[1] in self.old.inodes
        if is_late and node.kind == stat.S_IFREG and not is_inherited:
            self._events.append((node.id, MODIFY, 0, b""))  # a spurious event is better than a missed one

    def forget(self, node_id: int) -> None:
        """Stop logging a node's events. Raises OSError."""
        for number in [number for number, node in self._watched.items() if node.id == node_id]:
            self.old.ended.add(self._watched.pop(number).key[1])
            fs_syscalls.inotify_rm_watch(self._fd, number)

    def fetch(self, unread_bytes: int) -> list[InotifyEvent]:
        """Take up to FETCH_MAX events. `unread_bytes` is how much of the earlier ones the guest has not read yet."""
        state = self.old.state
        if state.is_stopped:
            return []
        by_inode = {node.key[1]: node.id for node in self._watched.values()}
        self._look_for_removals()
        if self._inherited is not None:
            self.collect()
            if state.is_left_to_home:
                return []
            if any(event[0] not in by_inode for event in self._inherited):
                state.lose()
            self._events += [(by_inode[event[0]], *event[1:]) for event in self._inherited if event[0] in by_inode]
            self._inherited = None
        self.collect()
        # The kernel may have merged the last noted event with an identical later one.
        self.old.drop_noted(max(unread_bytes, self._has_read), by_inode)
        if self._is_handed_over and not unread_bytes:
            state.has_only_copy = False
        if len(self._events) <= FETCH_MAX and not state.is_left_to_home:
            self.old.note()
            self._has_read = False
            self.collect()
        if state.is_left_to_home:
            self.old.take_back_note()
            return []
        some, self._events = self._events[:FETCH_MAX], self._events[FETCH_MAX:]
        self._gave_only_copy = state.has_only_copy and not self._is_handed_over
        self._is_handed_over |= not self._events
        return some[:1] + [event for before, event in pairwise(some) if not self._is_same(before, event)]

    def not_replayed(self) -> None:
        """The host could not replay the events of the last `fetch`.

        The deputies' queues still have them, unless they were taken from there.
        """
        self.old.take_back_note()
        if self._gave_only_copy:
            self.old.state.lose()
        else:
            self.old.state.recall()

    def collect(self, is_own: _IsOwn = lambda *_: False) -> None:
        """Append pending events to the log, except those for which `is_own` is true."""
        for number, mask, cookie, name in fs_syscalls.waiting_inotify_events(self._fd) if self._fd >= 0 else ():
            self._has_read = True
            node = self._watched.get(number)
            is_inherited = self._inherited is not None and node is not None and node.key[1] in self.old.inodes
            if not mask & REPLAYED:
                if node is not None or mask & _OVERFLOW:  # otherwise it confirms a `forget`
                    self.old.state.recall()
            elif node is not None and not is_inherited and not is_own(node, mask, name):
                self._add(self._events, (node.id, mask, cookie, name))
        if self._inherited is not None and not self.old.state.is_left_to_home:
            for event in self.old.events():
                if not is_own(None, event[1], event[3]):
                    self._add(self._inherited, event)

    def collect_except_names(self, names: Collection[bytes]) -> None:
        """Like `collect`, skipping the events from the guest's creating or removing `names`, link counts included."""
        self.collect(lambda _, mask, name: name in names if name else bool(mask & ATTRIB))

    def collect_except_file(self, node_id: int, kinds: int) -> None:
        """Like `collect`, skipping the events in the mask `kinds` that the guest has just caused on this file."""
        file = self._nodes.known(node_id)
        self.collect(lambda watched, mask, name: bool(file and mask & kinds and self._is_about(file, watched, name)))

    def _look_for_removals(self) -> None:
        """Recall the guest if a watched file is gone. The kernel reports that only once this server has closed it."""
        if time.monotonic() < self._looked_s + _LOOK_S:
            return
        self._looked_s = time.monotonic()
        try:
            is_gone = any(self._nodes.status(node.id).st_nlink == 0 for node in self._watched.values())
        except OSError:
            is_gone = True
        if is_gone:
            self.old.state.recall()

    def _add(self, events: list[InotifyEvent], event: InotifyEvent) -> None:
        if len(events) >= EVENTS_MAX:
            self.old.state.lose()
        elif event[1] & REPLAYED and events[-1:] != [event]:
            events.append(event)

    def _is_same(self, before: InotifyEvent, event: InotifyEvent) -> bool:
        """Whether `event` on a file duplicates the event `before` of its parent. Replaying `before` produces both."""
        file = None if event[3] else self._nodes.known(event[0])
        return file is not None and file.parent is not None and before == (file.parent.id, *event[1:3], file.name)

    def _is_about(self, file: Inode, watched: Inode | None, name: bytes) -> bool:
        if not name:
            return watched is file or watched is None
        if name == file.name or watched is None:
            return name == file.name
        try:
            return file.is_like(os.stat(name, dir_fd=self._nodes.get(watched.id).fd, follow_symlinks=False))
        except OSError:
            return True  # the name no longer exists
