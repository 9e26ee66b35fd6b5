"""What home changes while the guest's kernel still believes what it was told.

Owns an inotify descriptor on the directories the guest looks into. A change of something the kernel was told of within
its time of belief becomes a message that makes it ask again; everything else needs none. What the guest changes itself
is no news. Where a directory may not be watched, the time of belief is all there is.
"""

from __future__ import annotations

import os
import time
from collections import deque
from collections.abc import Collection
from typing import Final

from migrated.linux import fs_syscalls
from migrated.linux.fs_syscalls import ATTRIB, CREATE, DELETE, MODIFY, MOVED, WISHES
from migrated.mfs.protocol.fuse_wire import ask_for_attributes, forget_pages
from migrated.mfs.protocol.inode import Node
from migrated.mfs.protocol.invalidation_order import NewsOrder
from migrated.mfs.server.attr_leases import Promises
from migrated.mfs.server.dir_lease_table import RosterKeeper

MAX_DIRECTORIES: Final = 8192
MAX_DOUBTS: Final = 4096
"""Files changed since the last lock, of which the guest's kernel may remember pages."""
_RENAMED: Final = 0x40000080  # IN_ISDIR, IN_MOVED_TO
_RENAMED_MAX: Final = 64
_MISSING: Final = (1 << 64) - 1
"""The node of a name that is not there: the kernel knows none by this number."""


def watch(believed_s: float, promises: Promises) -> Watch | None:
    """A new watch; None when the user has as many inotify instances as the system allows."""
    try:
        return Watch(believed_s, promises)
    except OSError:
        return None


class Watch:
    """For one connection. `believed_s`: how long the kernel believes what is not among `promises`."""

    def __init__(self, believed_s: float, promises: Promises) -> None:
        self.fd = fs_syscalls.inotify_init(os.O_NONBLOCK | os.O_CLOEXEC)
        self._believed_s = believed_s
        self._promises = promises
        self._directories: dict[int, int] = {}
        self._watched: dict[int, bool] = {}  # by node: whether that has succeeded
        self._told: dict[tuple[int, bytes], int] = {}
        self._told_before: dict[tuple[int, bytes], int] = {}
        self._foretold: dict[tuple[int, bytes], int] = {}
        self._foretold_until = 0.0
        self._turned_at = time.monotonic()
        self._written: set[int] = set()
        self._changed: set[int] = set()
        self._news = bytearray()
        self.order: NewsOrder | None = None
        self.rosters: RosterKeeper | None = None
        self._renamed: deque[tuple[int, bytes]] = deque(maxlen=_RENAMED_MAX)

    def close(self) -> None:
        """Give the descriptor back."""
        os.close(self.fd)

    def keep(self, order: NewsOrder) -> None:
        """Keep the home shim's messages behind the news from now on."""
        self.order = order
        order.watches(self.fd)

    def answer(self, order: NewsOrder) -> None:
        """The home shim has asked."""
        question = order.question()
        self.look()
        self._news += order.answer(question)

    def told(self, node: Node) -> None:
        """The kernel has been told of `node` just now."""
        self._written.discard(node.id)
        parent = node.parent
        if parent is None:
            return
        if parent.id not in self._watched:
            self._add(parent)
        self._told[parent.id, node.name] = node.id

    def enter(self, directory: Node) -> bool:
        """The guest is about to be told what is in it: changes count from now on.  Whether it is watched."""
        if directory.id not in self._watched:
            self._add(directory)
        return self._watched.get(directory.id, False)

    def listed(self, told: dict[tuple[int, bytes], int]) -> None:
        """As `told`, for many in a directory that was entered: their numbers, by its own and their names."""
        self._written.difference_update(told.values())
        self._told.update(told)

    def awaits(self, directory: Node, name: bytes) -> bool:
        """A name was not found just now; whether the kernel will be told when it comes."""
        if directory.id not in self._watched:
            self._add(directory)
            return False  # it may have come before the watch
        self._turn()
        self._told[directory.id, name] = _MISSING
        return self._watched[directory.id]

    def foretold(self, node: Node, held_s: float) -> None:
        """The guest's end keeps what it was told of `node` just now, and may tell its kernel within `held_s`."""
        if node.parent is not None:
            self._foretold[node.parent.id, node.name] = node.id
            self._foretold_until = time.monotonic() + held_s + self._believed_s

    def writes(self, node_id: int) -> None:
        """The guest writes to the file, whose size and times its kernel forgets then: no news until it is `told`."""
        self._written.add(node_id)
        self._doubt(node_id)

    def look(self, changed: int = 0, names: Collection[bytes] = ()) -> None:
        """Take in what has happened at home, but for what the guest has just done itself: to the node `changed`, and
        to these `names`.
        """
        self._turn()
        known, is_amended = len(self._news), False
        if self.order is not None:
            self.order.takes_events()
        for number, mask, name in fs_syscalls.inotify_events(self.fd):
            directory = self._directories.get(number)
            if self.rosters is not None and self.rosters.heard(number, mask, name):
                is_amended |= directory != changed or name not in names
            if directory is None or not name:
                continue
            node_id = self._node_of(directory, name)
            if node_id == changed or name in names:
                self._doubt(node_id)  # or was it home?
                continue
            if mask & _RENAMED == _RENAMED:
                self._renamed.append((directory, name))
            if mask & MODIFY:
                self._doubt(node_id)
            if mask & (MOVED | CREATE | DELETE):
                self._news += ask_for_attributes(directory)
                if node_id is not None:
                    self._news += self._promises.expiry.message(directory, name, node_id) + ask_for_attributes(node_id)
            elif node_id is not None and (mask & ATTRIB or node_id not in self._written):
                self._news += ask_for_attributes(node_id)
        if self.order is not None:
            self.order.has_taken(is_news=is_amended or len(self._news) > known)

    def gained(self, node_id: int) -> bytes:
        """The guest has got a lock on the file: the messages that must come before it hears of that, after which it
        reads what home has written, in this file and in others that the lock may stand for.
        """
        self.look()
        news = self.take() + b"".join(map(forget_pages, {*self._changed, node_id}))
        self._changed.clear()
        return news

    def take_renamed(self) -> list[tuple[int, bytes]]:
        """The names that home has given to directories, each behind the node of the directory it is in."""
        renamed = list(self._renamed)
        self._renamed.clear()
        return renamed

    def take(self) -> bytes:
        """The messages for the guest's kernel."""
        news = bytes(self._news)
        self._news.clear()
        return news

    def _node_of(self, directory: int, name: bytes) -> int | None:
        slot = directory, name
        told = self._told.get(slot) or self._told_before.get(slot) or self._foretold.get(slot)
        return told or self._promises.node_at(slot)

    def _doubt(self, node_id: int | None) -> None:
        if node_id is not None and len(self._changed) < MAX_DOUBTS:
            self._changed.add(node_id)

    def _add(self, directory: Node) -> None:
        if directory.fd < 0:
            return
        self._watched[directory.id] = False
        if len(self._directories) >= MAX_DIRECTORIES:
            return
        try:
            self._directories[fs_syscalls.inotify_add_watch(self.fd, str(directory.fd), WISHES)] = directory.id
        except OSError:
            return  # not readable for this user, or no watches left
        self._watched[directory.id] = True

    def _turn(self) -> None:
        now = time.monotonic()
        if now - self._turned_at > self._believed_s:
            self._told_before, self._told = self._told, {}
            self._written.clear()
            self._turned_at = now
            if now > self._foretold_until:
                self._foretold.clear()
