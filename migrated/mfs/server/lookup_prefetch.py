"""Answers that home gives before it is asked.

To restore a process some thirty names are looked up one after the other, each a round trip to a home that may be busy:
mostly that is why the process leaves.  Home knows these names.  So it sends what it would say of them with its very
first answer, and the guest's end gives each answer to its kernel once.  They end when home says that something has
changed, at the first request that changes anything here, and after ten seconds.

Linux 6, when it has made or removed a name, asks for the attributes of the directory before it does anything else
there.  They come with the answer, too, as long as the kernel is seen to ask.  And with the last names of a directory
comes the word that there are no more, with a symbolic link where it leads.
"""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from migrated.core.fuse_root import INNER_ROOT
from migrated.mfs.protocol.fuse_constants import ROOT_ID
from migrated.mfs.protocol.prefetched_replies import (
    ATTRIBUTES,
    END_OF_DIRECTORY,
    HELD_S,
    LINK_TARGET,
    READDIR_POSITION,
    TOUCHED_S,
    prefetch_message,
)
from migrated.mfs.server.socket_files import SOCKET

if TYPE_CHECKING:
    from migrated.mfs.protocol.inode import Node
    from migrated.mfs.server.session import Session

NAMES_OF_A_JAIL: Final = (
    "/proc", "/sys", "/dev/shm", "/usr", "/mfs", "/run/criu.kdat", "/selinux", "/etc/ld.so.preload",
    "/run/openmosix/hpc",
)  # fmt: skip
"""What is looked up to build a jail, and by CRIU as it starts there."""
_PATHS_MAX: Final = 256
DIRECTORIES_TOLD: Final = 32
"""After so many, the kernel has to show again that it wants them."""


def foretell(session: Session, paths: Iterable[str]) -> None:
    """Tell the guest's end of the root, and of each step of these absolute paths."""
    nodes, root = session.nodes, session.nodes.root

    def tell(node_id: int, name: bytes, error: int, answer: bytes) -> None:
        session.asides += prefetch_message(node_id, name, error, answer, HELD_S)

    tell(ROOT_ID, ATTRIBUTES, 0, session.attr_out(os.stat(root.fd)))
    tell(ROOT_ID, INNER_ROOT.encode(), 0, session.entry(*nodes.again(root)))
    told: dict[tuple[int, bytes], Node | None] = {}
    for path in list(paths)[:_PATHS_MAX]:
        node: Node | None = root
        for name in os.fsencode(path).split(b"/")[1:]:
            if node is None or not name:
                break
            slot = node.id, name
            if slot not in told:
                told[slot] = None
                try:
                    found, status = nodes.lookup(node, name)
                except OSError as error:
                    if error.errno == errno.ENOENT:
                        tell(node.id, name, errno.ENOENT, b"")
                    break
                if found.kind == SOCKET:  # whether somebody has bound it is to be asked each time
                    nodes.forget(found.id, 1)
                    break
                tell(node.id, name, 0, session.entry(found, status))
                if session.watch is not None:
                    session.watch.foretold(found, HELD_S)
                told[slot] = found
            node = told[slot]


def tell_directory(session: Session, node_id: int) -> None:
    """Tell the guest's end, before the answer, what the directory is like in which it has changed a name."""
    node = session.nodes.known(node_id)
    if node is not None and node.fd >= 0:
        session.directories_to_tell -= 1
        session.ahead += prefetch_message(node_id, ATTRIBUTES, 0, session.attr_out(os.stat(node.fd)), TOUCHED_S)


def tell_end(session: Session, node_id: int, handle: int, offset: int) -> None:
    """Tell the guest's end, before the answer, that an open directory has no names behind `offset`."""
    session.ahead += prefetch_message(node_id, END_OF_DIRECTORY, 0, READDIR_POSITION.pack(handle, offset), TOUCHED_S)


def tell_target(session: Session, link: Node) -> None:
    """Tell the guest's end, before the answer, where a symbolic link leads.  That never changes."""
    with contextlib.suppress(OSError):  # the kernel will ask, and hear why
        session.ahead += prefetch_message(
            link.id, LINK_TARGET, 0, os.readlink(b"", dir_fd=session.nodes.get(link.id).fd), TOUCHED_S
        )
