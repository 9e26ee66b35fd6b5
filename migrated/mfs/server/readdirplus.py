"""Builds READDIRPLUS replies: directory entries with their attributes.

The loop runs once per file while a process waits, so it avoids repeating any lookup or system call.
"""

import stat
import time
from typing import Final

from migrated.mfs.protocol.fuse_wire import dirent_plus, pack_entry_and_dirent, split_seconds
from migrated.mfs.protocol.inode import Inode
from migrated.mfs.server.caching.attr_leases import ATTR_LEASE_S
from migrated.mfs.server.caching.readdir_prefetch import DirectoryListing
from migrated.mfs.server.session import Entry, ServerSession

_DOTS: Final = (b".", b"..")
_LEASED: Final = ATTR_LEASE_S, ATTR_LEASE_S, 0, 0
_PADDING: Final = [bytes(-size % 8) for size in range(8)]


def look_up_all(
    session: ServerSession, directory: Inode, entries: list[Entry], *, may_promise: bool
) -> DirectoryListing:
    """Look up the entries in the open node `directory`. Those that fail are listed without attributes."""
    table, now = session.nodes, time.monotonic()
    lookup, lease, attributes = table.lookup, session.attr_leases.record, session.attributes
    seconds, nanoseconds = split_seconds(session.options.cache_s)
    cached, uncached = (seconds, seconds, nanoseconds, nanoseconds), (0, seconds, 0, nanoseconds)
    parts: list[bytes] = []
    ids, nodes, statuses = {}, [], []
    is_crowded, is_guarded = table.crowded, session.guards_names(directory)
    is_unwatched = session.watch is not None and not session.watch.enter(directory) and session.lacks_watch(directory)
    for ino, position, kind, name in entries:
        slot = directory.id, name
        try:
            is_skipped = is_crowded or is_unwatched or name in _DOTS or slot in ids
            found = None if is_skipped else lookup(directory, name, may_mount=False)
        except OSError:
            found = None
        if found is None:
            parts.append(dirent_plus(None, ino, position, kind, name))
            continue
        node, status = found
        # See Session.entry.
        is_uncached = is_guarded or node.kind == stat.S_IFSOCK or node.key in session.uncached_names
        session.watch_file(node, status)
        if session.lacks_watch(node):
            times = 0, 0, 0, 0
        elif lease(node, status, slot if may_promise and not is_uncached else None, now):
            times = _LEASED
        else:
            times = uncached if is_uncached else cached
        shown = attributes(status)
        if node.needs_getattr:
            times = times[0], 0, times[2], 0
        if node.fd >= 0:
            is_crowded = table.crowded
        if node.kind == stat.S_IFDIR:
            session.track(node)
        size = len(name)
        head = pack_entry_and_dirent(node.id, 0, *times, *shown, ino, position, size, kind)
        parts += head, name, _PADDING[size & 7]
        ids[slot] = node.id
        nodes.append(node)
        statuses.append(status)
    return DirectoryListing(b"".join(parts), ids, nodes, statuses)
