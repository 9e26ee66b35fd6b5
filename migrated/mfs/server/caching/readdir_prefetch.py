"""Prefetches the next directory listing for a process that walks a tree in name order, as `ls -R` does.

Home builds the listing while the guest processes the previous one, and only after a correct prediction. Before it is
used, the directory and each file are checked for changes, which takes a tenth as long as listing them. For a short
time, inotify replaces that check for regular files, as with a directory lease.

At most one listing is kept, along with its lookup counts. `now` is in monotonic seconds.
"""

import os
import stat
from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

from migrated.mfs.protocol.inode import Inode
from migrated.mfs.server.caching.attr_leases import Slot, is_settled
from migrated.mfs.server.inode_table import NodeTable

GUESSES_MAX: Final = 1024
_TRUST_INOTIFY_S: Final = 0.1
"""Short, because changes that inotify misses, such as writes through a mapping, must still show within a second."""


class DirectoryListing(NamedTuple):
    """The `body` of a READDIRPLUS reply, with the ids, nodes and stat results of the entries that have attributes.

    Each of those entries counts as one lookup of its node.
    """

    body: bytes
    ids: dict[Slot, int]
    nodes: list[Inode]
    statuses: list[os.stat_result]


class PrefetchedListing(NamedTuple):
    """The first part of a directory's listing, built before it was requested.

    `status` is the directory's from before it was read. `position` is the offset after the last entry, and `is_end`
    says that no entries follow. `is_quiet()` is true if inotify has certainly reported no change since.
    """

    directory: Inode
    status: os.stat_result
    may_promise: bool
    listing: DirectoryListing
    position: int
    is_end: bool
    is_quiet: Callable[[], bool]


class TreeWalk:
    """Predicts the tree walk on one connection. A prefetched listing is kept for `kept_s`."""

    def __init__(self, nodes: NodeTable, kept_s: float) -> None:
        self._nodes = nodes
        self._kept_s = kept_s
        self._predicted: deque[int] = deque(maxlen=GUESSES_MAX)  # a stack: the next directory is at the end
        self._was_right = False
        self._prefetched: PrefetchedListing | None = None
        self._until_s = 0.0
        self.next: int | None = None
        """The directory to prefetch when the server is idle."""
        self.read_bytes = 0
        """The size of the kernel's directory reads."""

    def enters(self, directory: Inode, read_bytes: int, now: float, *, may_promise: bool) -> PrefetchedListing | None:
        """Record that the guest starts to read a directory. Returns its prefetched listing if that is still valid.

        The caller takes over the listing's lookup counts.
        """
        self._was_right = bool(self._predicted) and self._predicted[-1] == directory.id
        if directory.id in self._predicted:
            while self._predicted.pop() != directory.id:
                pass
        made, fits = self._prefetched, read_bytes >= self.read_bytes and now < self._until_s
        self.next, self.read_bytes = None, read_bytes
        fits = fits and made is not None and made.directory is directory and made.may_promise == may_promise
        if made and fits and _is_current(made, is_fresh=now < self._until_s - self._kept_s + _TRUST_INOTIFY_S):
            self._prefetched = None
            return made
        self._drop()
        return None

    def leaves(self, directory: Inode, inner: list[Inode]) -> None:
        """Record that a directory has been listed to its end, and predict the next from its subdirectories `inner`."""
        # Walks usually skip hidden directories, and another file system might hang.
        shown = [node for node in inner if node.key[0] == directory.key[0] and not node.name.startswith(b".")]
        self._predicted += (node.id for node in sorted(shown, key=lambda node: node.name, reverse=True))
        if self._was_right and self._predicted:
            self.next = self._predicted[-1]
        self._was_right = False

    def keep(self, made: PrefetchedListing, now: float) -> None:
        """Replace the prefetched listing. The new one is kept only if any change to its files will be detectable."""
        self._drop()
        self._prefetched, self._until_s = made, now + self._kept_s
        statuses, nodes = (made.status, *made.listing.statuses), made.listing.nodes
        if not all(map(is_settled, statuses)) or any(node.handles for node in nodes):
            self._drop()

    def _drop(self) -> None:
        made, self._prefetched = self._prefetched, None
        for node in made.listing.nodes if made is not None else ():
            self._nodes.forget(node.id, 1)


def _is_current(made: PrefetchedListing, *, is_fresh: bool) -> bool:
    fd, trusts_inotify = made.directory.fd, is_fresh and made.is_quiet()
    try:
        if os.stat(fd).st_ctime_ns != made.status.st_ctime_ns:
            return False
        for (_, name), before in zip(made.listing.ids, made.listing.statuses, strict=True):
            if trusts_inotify and before.st_nlink == 1 and stat.S_ISREG(before.st_mode):
                continue
            status = os.stat(name, dir_fd=fd, follow_symlinks=False)
            if status != before or status.st_ctime_ns != before.st_ctime_ns:  # `!=` compares only whole seconds
                return False
    except OSError:
        return False
    return True
