"""What others at home do to the files and directories that a guest watches by inotify, in the order in which they do.

Owns an inotify descriptor with the same watches, from the first of them on, and its events until the guest's node has
fetched them (see `teller`).  What the guest does itself its own kernel tells: that is left out.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Collection
from itertools import pairwise
from typing import Final

from migrated.linux import fs_syscalls
from migrated.mfs.protocol.inode import Node
from migrated.mfs.server.inode_table import NodeTable
from migrated.mfs.server.inotify_backlog import Event, OldEvents

MODIFY, ATTRIB, CLOSE_WRITE, MOVED_FROM, MOVED_TO, CREATE, DELETE = 0x2, 0x4, 0x8, 0x40, 0x80, 0x100, 0x200
IS_DIRECTORY: Final = 0x40000000
EVENTS_MAX: Final = 1 << 16
"""Later ones are lost while so many wait."""
AT_ONCE: Final = 200
"""So many fit into an extended attribute."""
_WISHES: Final = MODIFY | ATTRIB | CLOSE_WRITE | MOVED_FROM | MOVED_TO | CREATE | DELETE

_IsOwn = Callable[[Node | None, int, bytes], bool]
"""Whether an event is the guest's doing, by what is watched, mask and name."""


class Chronicle:
    """For one connection.  Until the first `fetch` its events are those of `old`, which go back to before the move."""

    def __init__(self, nodes: NodeTable) -> None:
        self.old = OldEvents()
        self._nodes = nodes
        self._fd = -1
        self._watched: dict[int, Node] = {}  # by number of the watch
        self._events: list[Event] = []  # by node
        self._inherited: list[Event] | None = []  # by inode
        self._has_heard = False

    def close(self) -> None:
        """Give the descriptors back."""
        self.old.close()
        if self._fd >= 0:
            os.close(self._fd)

    @property
    def is_kept(self) -> bool:
        """Whether anything is watched."""
        return bool(self._watched or (self._inherited is not None and self.old.inodes))

    def watch(self, node_id: int, *, is_late: bool) -> None:
        """Events count from now on.  `is_late`: the guest has watched it for a while.  Raises OSError."""
        node = self._nodes.get(node_id)
        if self._fd < 0:
            self._fd = fs_syscalls.inotify_init(os.O_NONBLOCK | os.O_CLOEXEC)
        self._watched[fs_syscalls.inotify_add_watch(self._fd, str(node.fd), _WISHES)] = node
        is_inherited = self._inherited is not None and node.key[1] in self.old.inodes
        if is_late and node.kind == stat.S_IFREG and not is_inherited:
            self._events.append((node.id, MODIFY, 0, b""))  # who follows it had better look once too often

    def forget(self, node_id: int) -> None:
        """The guest watches it no more.  Raises OSError."""
        for number in [number for number, node in self._watched.items() if node.id == node_id]:
            del self._watched[number]
            fs_syscalls.inotify_rm_watch(self._fd, number)

    def fetch(self, unread_bytes: int) -> list[Event]:
        """The next events, at most AT_ONCE, by node.  `unread_bytes`: of all that the guest was told before."""
        if self._inherited is not None:
            self.hear()
            by_inode = {node.key[1]: node.id for node in self._watched.values()}
            self._events += [(by_inode[event[0]], *event[1:]) for event in self._inherited if event[0] in by_inode]
            self._inherited = None
        self.hear()
        # The kernel may have made one event of the last that was noted and a later one like it.
        self.old.drop_noted(max(unread_bytes, self._has_heard))
        if len(self._events) <= AT_ONCE:
            self.old.note()
            self._has_heard = False
            self.hear()
        some, self._events = self._events[:AT_ONCE], self._events[AT_ONCE:]
        return some[:1] + [event for before, event in pairwise(some) if not self._is_same(before, event)]

    def hear(self, is_own: _IsOwn = lambda *_: False) -> None:
        """Take in what has happened."""
        for number, mask, cookie, name in fs_syscalls.waiting_inotify_events(self._fd) if self._fd >= 0 else ():
            self._has_heard = True
            node = self._watched.get(number)
            is_inherited = self._inherited is not None and node is not None and node.key[1] in self.old.inodes
            if node is not None and not is_inherited and not is_own(node, mask, name):
                _add(self._events, (node.id, mask, cookie, name))
        if self._inherited is not None:
            for event in self.old.events():
                if not is_own(None, event[1], event[3]):
                    _add(self._inherited, event)

    def hear_of_names(self, names: Collection[bytes]) -> None:
        """The same, when the guest has just made or removed these, which changes the count of a file's links."""
        self.hear(lambda _, mask, name: name in names if name else bool(mask & ATTRIB))

    def hear_of_file(self, node_id: int, kinds: int) -> None:
        """The same, when it has just done to this one what gives these kinds of events."""
        file = self._nodes.known(node_id)
        self.hear(lambda watched, mask, name: bool(file and mask & kinds and self._is_about(file, watched, name)))

    def _is_same(self, before: Event, event: Event) -> bool:
        """The kernel tells a directory and then the file in it, and so it will when the first is retold."""
        file = None if event[3] else self._nodes.known(event[0])
        return file is not None and file.parent is not None and before == (file.parent.id, *event[1:3], file.name)

    def _is_about(self, file: Node, watched: Node | None, name: bytes) -> bool:
        if not name:
            return watched is file or watched is None
        if name == file.name or watched is None:
            return name == file.name
        try:
            return file.is_like(os.stat(name, dir_fd=self._nodes.get(watched.id).fd, follow_symlinks=False))
        except OSError:
            return True  # it has no name any more


def _add(events: list[Event], event: Event) -> None:
    if event[1] & _WISHES and events[-1:] != [event] and len(events) < EVENTS_MAX:
        events.append(event)
