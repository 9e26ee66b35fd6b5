"""Who walks down a tree in the order of its names, as `ls -R` does, finds the next listing made.

Home makes it while the guest is busy with the last one, and only after a right guess.  It is no older than one that
is made on demand: before it is given the directory and each file are compared, which takes a tenth as long.  For a
moment inotify vouches for plain files instead, as it does for those of a roster.
Owns the lookups of the one listing that waits.  `now`: monotonic seconds.
"""

from __future__ import annotations

import os
import stat
from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

from migrated.mfs.protocol.inode import Node
from migrated.mfs.server.attr_leases import Slot, is_settled
from migrated.mfs.server.inode_table import NodeTable

GUESSES_MAX: Final = 1024
_VOUCHED_S: Final = 0.1
"""What inotify does not hear of, a change by a mapping say, is to be seen within a second all the same."""


class Listing(NamedTuple):
    """`body`: of the answer.  The rest is of the entries with attributes in it, each counted as a lookup."""

    body: bytes
    ids: dict[Slot, int]
    nodes: list[Node]
    statuses: list[os.stat_result]


class Made(NamedTuple):
    """The beginning of a directory, which nobody has asked for yet.

    `status`: of the directory, before it was read; `position`: behind the last entry; `is_end`: there are no more;
    `is_quiet`: whether it is sure that inotify has had nothing to tell of it since.
    """

    directory: Node
    status: os.stat_result
    may_promise: bool
    listing: Listing
    position: int
    is_end: bool
    is_quiet: Callable[[], bool]


class Walk:
    """For one connection.  `kept_s`: how long a listing may wait."""

    def __init__(self, nodes: NodeTable, kept_s: float) -> None:
        self._nodes = nodes
        self._kept_s = kept_s
        self._to_come: deque[int] = deque(maxlen=GUESSES_MAX)  # the next is the last
        self._was_right = False
        self._made: Made | None = None
        self._until_s = 0.0
        self.next: int | None = None
        """The directory to be listed ahead, as soon as there is time."""
        self.read_bytes = 0
        """How much of a listing the kernel takes at once."""

    def enters(self, directory: Node, read_bytes: int, now: float, *, may_promise: bool) -> Made | None:
        """The guest begins to read a directory.  What was made of it, if still true; its lookups are the caller's."""
        self._was_right = bool(self._to_come) and self._to_come[-1] == directory.id
        if directory.id in self._to_come:
            while self._to_come.pop() != directory.id:
                pass
        made, fits = self._made, read_bytes >= self.read_bytes and now < self._until_s
        self.next, self.read_bytes = None, read_bytes
        fits = fits and made is not None and made.directory is directory and made.may_promise == may_promise
        if made and fits and _is_true(made, is_fresh=now < self._until_s - self._kept_s + _VOUCHED_S):
            self._made = None
            return made
        self._drop()
        return None

    def leaves(self, directory: Node, inner: list[Node]) -> None:
        """It has been told all of that; `inner`: the directories in it."""
        # Hidden ones are mostly left out, and another file system may be one that does not answer.
        shown = [node for node in inner if node.key[0] == directory.key[0] and not node.name.startswith(b".")]
        self._to_come += (node.id for node in sorted(shown, key=lambda node: node.name, reverse=True))
        if self._was_right and self._to_come:
            self.next = self._to_come[-1]
        self._was_right = False

    def keep(self, made: Made, now: float) -> None:
        """Have it wait, in place of any other, if each change of its files is sure to show."""
        self._drop()
        self._made, self._until_s = made, now + self._kept_s
        statuses, nodes = (made.status, *made.listing.statuses), made.listing.nodes
        if not all(map(is_settled, statuses)) or any(node.handles for node in nodes):
            self._drop()

    def _drop(self) -> None:
        made, self._made = self._made, None
        for node in made.listing.nodes if made is not None else ():
            self._nodes.forget(node.id, 1)


def _is_true(made: Made, *, is_fresh: bool) -> bool:
    fd, is_vouched_for = made.directory.fd, is_fresh and made.is_quiet()
    try:
        if os.stat(fd).st_ctime_ns != made.status.st_ctime_ns:
            return False
        for (_, name), before in zip(made.listing.ids, made.listing.statuses, strict=True):
            if is_vouched_for and before.st_nlink == 1 and stat.S_ISREG(before.st_mode):
                continue
            status = os.stat(name, dir_fd=fd, follow_symlinks=False)
            if status != before or status.st_ctime_ns != before.st_ctime_ns:  # the first compares whole seconds
                return False
    except OSError:
        return False
    return True
