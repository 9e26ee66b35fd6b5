"""Replies that home sends before the host's kernel asks for them.

A restore looks up some thirty names in sequence. Each costs a round trip to home, which is usually busy, or the process
would not be leaving. Home knows these names and sends their replies along with its first reply. The proxy uses each
once. They are dropped on an invalidation, on the first modifying request, or after ten seconds.

After creating or removing a name, Linux 6 asks for the directory's attributes before using it again. These are sent
with the reply for as long as the kernel is seen to want them. Likewise, the last entries of a directory come with an
end marker, and a symbolic link with its target.
"""

import contextlib
import errno
import os
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from migrated.core.fuse_root import INNER_ROOT
from migrated.mfs.protocol.extensions import Extension
from migrated.mfs.protocol.fuse_constants import ROOT_ID
from migrated.mfs.protocol.no_opens import about_node
from migrated.mfs.protocol.prefetched_replies import (
    ATTRIBUTES,
    END_OF_DIRECTORY,
    HELD_S,
    LINK_TARGET,
    READDIR_POSITION,
    TOUCHED_S,
    prefetch_message,
)

if TYPE_CHECKING:
    from migrated.mfs.protocol.inode import Inode
    from migrated.mfs.server.session import ServerSession

JAIL_PATHS: Final = (
    "/proc", "/sys", "/dev/shm", "/usr", "/mfs", "/run/criu.kdat", "/selinux", "/etc/ld.so.preload",
    "/run/openmosix/hpc", "/run/openmosix/mnt/mfs",
)  # fmt: skip
"""The paths that are looked up while a jail is built and CRIU starts in it."""
_PATHS_MAX: Final = 256
PREFETCH_BUDGET: Final = 32
"""After this many prefetches, the kernel must ask again for prefetching to continue."""


def prefetch_paths(session: ServerSession, paths: Iterable[str]) -> None:
    """Prefetch the root and every component of these absolute paths."""
    nodes, root = session.nodes, session.nodes.root

    def prefetch(node_id: int, name: bytes, error: int, answer: bytes) -> None:
        session.after_reply += prefetch_message(node_id, name, error, answer, HELD_S)

    prefetch(ROOT_ID, ATTRIBUTES, 0, session.passing_attr_out(root))
    prefetch(ROOT_ID, INNER_ROOT.encode(), 0, session.entry(*nodes.again(root)))
    resolved: dict[tuple[int, bytes], Inode | None] = {}
    for path in list(paths)[:_PATHS_MAX]:
        node: Inode | None = root
        for name in os.fsencode(path).split(b"/")[1:]:
            if node is None or not name or session.lacks_watch(node):
                break
            slot = node.id, name
            if slot not in resolved:
                resolved[slot] = None
                try:
                    found, status = nodes.lookup(node, name)
                except OSError as error:
                    if error.errno == errno.ENOENT:
                        prefetch(node.id, name, errno.ENOENT, b"")
                    break
                prefetch(node.id, name, 0, session.entry(found, status))
                if session.watch is not None:
                    session.watch.record_prefetched(found, HELD_S)
                resolved[slot] = found
            node = resolved[slot]


def prefetch_directory(session: ServerSession, node_id: int) -> None:
    """Prefetch the attributes of a directory in which the current request changes a name."""
    node = session.nodes.known(node_id)
    if node is not None and node.fd >= 0:
        session.directory_prefetch_budget -= 1
        session.ahead += prefetch_message(node_id, ATTRIBUTES, 0, session.passing_attr_out(node), TOUCHED_S)


def prefetch_end(session: ServerSession, node_id: int, handle: int, offset: int) -> None:
    """Prefetch the fact that an open directory has no entries after `offset`."""
    session.ahead += prefetch_message(node_id, END_OF_DIRECTORY, 0, READDIR_POSITION.pack(handle, offset), TOUCHED_S)


def prefetch_target(session: ServerSession, link: Inode) -> None:
    """Prefetch the target of a symbolic link, which never changes."""
    with contextlib.suppress(OSError):  # the kernel's own request will get the error
        target = session.read_link(link.id)
        if session.has_no_opens:
            session.ahead += about_node(Extension.CONTENTS, link.id, target)
        else:
            session.ahead += prefetch_message(link.id, LINK_TARGET, 0, target, TOUCHED_S)
