"""The directory /mfs itself: the numbers of the nodes that are up, and openMosix's names as links to them.

Pure.  Names are asked for anew each time; the kernel may remember attributes, which never change and every path needs.
"""

from __future__ import annotations

import errno
import stat
from collections.abc import Callable, Collection
from typing import Final

from migrated.clusterfs.magic_links import NAMES
from migrated.mfs.protocol.fuse_constants import ROOT_ID, Opcode
from migrated.mfs.protocol.fuse_structs import ATTR, ATTR_HEAD, ENTRY_HEAD, OPEN_OUT, READ_IN, STATFS_OUT, Header
from migrated.mfs.protocol.fuse_wire import ENTRY_BYTES, dirent, dirent_bytes, dirent_plus

_INNER_ID: Final = ROOT_ID + 1
_LINKS: Final = {name: _INNER_ID + 1 + index for index, name in enumerate(NAMES)}
_TARGET_SHIFT: Final = 8
"""The kernel remembers where an inode leads, so a link has an id for each node that it can mean."""
_DT_DIR, _DT_LNK = 4, 10
_BELIEVED_S: Final = 3600
_FIRST_NODE_INO: Final = 1 << 16
_SILENT: Final = frozenset({Opcode.RELEASEDIR, Opcode.FSYNCDIR, Opcode.SYNCFS, Opcode.FLUSH})
_READING_XATTRS: Final = frozenset({Opcode.GETXATTR, Opcode.LISTXATTR})


class RootDirectory:
    """Answers requests for inodes of branch 0.  `nodes` tells the numbers to show."""

    def __init__(self, nodes: Callable[[], Collection[int]]) -> None:
        self._nodes = nodes

    def answer(self, header: Header, body: memoryview) -> bytes:
        """Everything but LOOKUP.  Raises OSError; never ENOSYS, which would count for all nodes."""
        match header.opcode:
            case Opcode.GETATTR:
                return ATTR_HEAD.pack(_BELIEVED_S, 0) + _attributes(header.nodeid)
            case Opcode.READLINK:
                return _target(header.nodeid)
            case Opcode.OPENDIR:
                return OPEN_OUT.pack(0, 0, 0)
            case Opcode.READDIR | Opcode.READDIRPLUS:
                wish = READ_IN.unpack(body)
                return self._entries(wish.offset, wish.size, plus=header.opcode == Opcode.READDIRPLUS)
            case Opcode.STATFS:
                return STATFS_OUT.pack(0, 0, 0, 0, 0, 4096, 255, 4096)
            case opcode if opcode in _SILENT:
                return b""
            case opcode if opcode in _READING_XATTRS:
                raise OSError(errno.ENODATA, "no extended attributes")
            case _:
                raise OSError(errno.EROFS, "the nodes are what they are")

    def _entries(self, offset: int, room: int, *, plus: bool) -> bytes:
        listed = [(_INNER_ID, _DT_DIR, b"."), (_INNER_ID, _DT_DIR, b"..")]
        listed += [(_FIRST_NODE_INO + node, _DT_DIR, b"%d" % node) for node in sorted(self._nodes())]
        listed += [(number, _DT_LNK, name.encode()) for name, number in _LINKS.items()]
        parts = []
        for position, (ino, kind, name) in enumerate(listed[offset:], offset + 1):
            room -= dirent_bytes(name) + (ENTRY_BYTES if plus else 0)
            if room < 0:
                break
            parts.append(dirent_plus(None, ino, position, kind, name) if plus else dirent(ino, position, kind, name))
        return b"".join(parts)


def inner_root() -> bytes:
    """Answer of LOOKUP for the directory that is shown in place of the mount's root (see inner_root)."""
    return ENTRY_HEAD.pack(_INNER_ID, 0, _BELIEVED_S, _BELIEVED_S, 0, 0) + _attributes(_INNER_ID)


def link(name: str, node: int) -> bytes:
    """Answer of LOOKUP for one of NAMES, which means `node` to who has asked."""
    node_id = node << _TARGET_SHIFT | _LINKS[name]
    return ENTRY_HEAD.pack(node_id, 0, 0, _BELIEVED_S, 0, 0) + _attributes(node_id)


def _target(node_id: int) -> bytes:
    return b"%d" % (node_id >> _TARGET_SHIFT)


def _attributes(node_id: int) -> bytes:
    if node_id in (ROOT_ID, _INNER_ID):
        size, mode, links = 0, stat.S_IFDIR | 0o555, 2
    else:
        size, mode, links = len(_target(node_id)), stat.S_IFLNK | 0o777, 1
    return ATTR.pack(node_id % (1 << _TARGET_SHIFT), size, 0, 0, 0, 0, 0, 0, 0, mode, links, 0, 0, 0, 4096, 0)
