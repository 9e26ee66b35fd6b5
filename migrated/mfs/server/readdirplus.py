"""The entries of a directory with their attributes, as READDIRPLUS has them.

What is done here is done for each file of a directory while somebody waits, so nothing is asked twice.
"""

from __future__ import annotations

import stat
import time
from typing import Final

from migrated.mfs.protocol.fuse_wire import dirent_plus, pack_entry_and_dirent, split_seconds
from migrated.mfs.protocol.inode import Node
from migrated.mfs.server.attr_leases import PROMISED_S
from migrated.mfs.server.readdir_prefetch import Listing
from migrated.mfs.server.session import Entry, Session

_DOTS: Final = (b".", b"..")
_PROMISED: Final = PROMISED_S, PROMISED_S, 0, 0
_PADDING: Final = [bytes(-size % 8) for size in range(8)]


def look_up_all(session: Session, directory: Node, entries: list[Entry], *, may_promise: bool) -> Listing:
    """Look the entries up in `directory`, which has its descriptor.  Those that cannot be are listed by name alone."""
    table, now = session.nodes, time.monotonic()
    lookup, promise, attributes = table.lookup, session.promises.told, session.attributes
    entry_s, attr_s = split_seconds(session.options.entry_timeout_s), split_seconds(session.options.attr_timeout_s)
    believed, passing = (entry_s[0], attr_s[0], entry_s[1], attr_s[1]), (0, attr_s[0], 0, attr_s[1])
    parts: list[bytes] = []
    ids, nodes, statuses = {}, [], []
    is_crowded = table.crowded
    for ino, position, kind, name in entries:
        slot = directory.id, name
        try:
            found = None if is_crowded or name in _DOTS or slot in ids else lookup(directory, name)
        except OSError:
            found = None
        if found is None:
            parts.append(dirent_plus(None, ino, position, kind, name))
            continue
        node, status = found
        is_passing = node.kind == stat.S_IFSOCK  # see Session.entry
        if promise(node, status, slot if may_promise and not is_passing else None, now):
            times = _PROMISED
        else:
            times = passing if is_passing else believed
        if node.fd >= 0:
            is_crowded = table.crowded
        if node.kind == stat.S_IFDIR:
            session.tells_of(node)
        size = len(name)
        head = pack_entry_and_dirent(node.id, 0, *times, *attributes(status), ino, position, size, kind)
        parts += head, name, _PADDING[size & 7]
        ids[slot] = node.id
        nodes.append(node)
        statuses.append(status)
    return Listing(b"".join(parts), ids, nodes, statuses)
