"""The directory /mfs itself: one subdirectory per live node, named by its number, and the magic links.  Pure.

The kernel looks these names up again on every use.  It may cache the attributes, which never change and which every
path lookup needs.  Unless the mount is plain, it shows a parent directory that lists nothing: see entry_link.py.
"""

import errno
import stat
from collections.abc import Callable, Collection
from typing import Final

from migrated.clusterfs.magic_links import NAMES
from migrated.mfs.protocol.fuse_constants import ROOT_ID, Opcode
from migrated.mfs.protocol.fuse_structs import ATTR, ATTR_HEAD, ENTRY_HEAD, OPEN_OUT, READ_IN, STATFS_OUT, Header
from migrated.mfs.protocol.fuse_wire import ENTRY_BYTES, dirent, dirent_bytes, dirent_plus, statx_out

_INNER_ID: Final = ROOT_ID + 1
_LINKS: Final = {name: _INNER_ID + 1 + index for index, name in enumerate(NAMES)}
PARENT_ID: Final = max(_LINKS.values()) + 1
_TARGET_SHIFT: Final = 8
"""The kernel caches a link's target per inode, so a magic link has a separate ID for each node that it can point to."""
_DT_DIR, _DT_LNK = 4, 10
_CACHE_S: Final = 3600
_FIRST_NODE_INO: Final = 1 << 16
_NO_OPS: Final = frozenset({Opcode.RELEASEDIR, Opcode.FSYNCDIR, Opcode.SYNCFS, Opcode.FLUSH})
_READING_XATTRS: Final = frozenset({Opcode.GETXATTR, Opcode.LISTXATTR})


class RootDirectory:
    """Answers requests for the inodes of branch 0.  `nodes` returns the node numbers to list."""

    def __init__(self, nodes: Callable[[], Collection[int]]) -> None:
        self._nodes = nodes

    def answer(self, header: Header, body: memoryview) -> bytes:
        """Return the reply body for any request except LOOKUP.

        Raises OSError, but never ENOSYS, which would make the kernel disable the operation for all nodes.
        """
        match header.opcode:
            case Opcode.GETATTR:
                return ATTR_HEAD.pack(_CACHE_S, 0) + _attributes(header.nodeid)
            case Opcode.STATX:
                return statx_out(ATTR_HEAD.pack(_CACHE_S, 0) + _attributes(header.nodeid))
            case Opcode.READLINK:
                return _target(header.nodeid)
            case Opcode.OPENDIR:
                return OPEN_OUT.pack(0, 0, 0)
            case Opcode.READDIR | Opcode.READDIRPLUS:
                read_in = READ_IN.unpack(body)
                plus = header.opcode == Opcode.READDIRPLUS
                return self._entries(header.nodeid, read_in.offset, read_in.size, plus=plus)
            case Opcode.STATFS:
                return STATFS_OUT.pack(0, 0, 0, 0, 0, 4096, 255, 4096)
            case opcode if opcode in _NO_OPS:
                return b""
            case opcode if opcode in _READING_XATTRS:
                raise OSError(errno.ENODATA, "no extended attributes")
            case _:
                raise OSError(errno.EROFS, "the nodes are what they are")

    def _entries(self, directory: int, offset: int, space: int, *, plus: bool) -> bytes:
        listed = [(directory, _DT_DIR, b"."), (directory, _DT_DIR, b"..")]
        if directory == _INNER_ID:
            listed += [(_FIRST_NODE_INO + node, _DT_DIR, b"%d" % node) for node in sorted(self._nodes())]
            listed += [(number, _DT_LNK, name.encode()) for name, number in _LINKS.items()]
        parts = []
        for position, (ino, kind, name) in enumerate(listed[offset:], offset + 1):
            space -= dirent_bytes(name) + (ENTRY_BYTES if plus else 0)
            if space < 0:
                break
            parts.append(dirent_plus(None, ino, position, kind, name) if plus else dirent(ino, position, kind, name))
        return b"".join(parts)


def inner_root() -> bytes:
    """Return the LOOKUP reply for the directory with the nodes."""
    return _directory(_INNER_ID)


def empty_parent() -> bytes:
    """Return the LOOKUP reply for the directory that lists nothing."""
    return _directory(PARENT_ID)


def _directory(node_id: int) -> bytes:
    return ENTRY_HEAD.pack(node_id, 0, _CACHE_S, _CACHE_S, 0, 0) + _attributes(node_id)


def link(name: str, node: int) -> bytes:
    """Return the LOOKUP reply for the magic link `name`, which points to `node` for the calling process."""
    node_id = node << _TARGET_SHIFT | _LINKS[name]
    return ENTRY_HEAD.pack(node_id, 0, 0, _CACHE_S, 0, 0) + _attributes(node_id)


def _target(node_id: int) -> bytes:
    return b"%d" % (node_id >> _TARGET_SHIFT)


def _attributes(node_id: int) -> bytes:
    if node_id in (ROOT_ID, _INNER_ID, PARENT_ID):
        size, mode, links = 0, stat.S_IFDIR | 0o555, 2
    else:
        size, mode, links = len(_target(node_id)), stat.S_IFLNK | 0o777, 1
    return ATTR.pack(node_id % (1 << _TARGET_SHIFT), size, 0, 0, 0, 0, 0, 0, 0, mode, links, 0, 0, 0, 4096, 0)
