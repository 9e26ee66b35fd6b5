"""The FUSE node IDs by which one mount holds the files of many nodes.  Pure.

The upper bits of an ID select a *branch*: one connection to the file server of one node.  That server numbers its
inodes from the branch's first ID, so requests can be routed by ID and replies need no rewriting.  Branch 0 is /mfs
itself.  Branch numbers are never reused, so the inodes of a lost connection stay stale.
"""

import struct
from typing import Final

from migrated.mfs.protocol.fuse_constants import ROOT_ID, Opcode
from migrated.mfs.protocol.fuse_structs import Buffer, WireError

BRANCH_SHIFT: Final = 40
GREETING: Final = struct.Struct("=8sQ")
"""A client's first message: the protocol's magic string (below) and the first ID of its branch."""
GREETING_MAGIC: Final = b"mfs 4\n\0\0"
MAX_WRITE_BYTES: Final = 256 << 10
_SECOND_NODE: Final[dict[int, int]] = {Opcode.RENAME: 0, Opcode.RENAME2: 0, Opcode.LINK: 0, Opcode.COPY_FILE_RANGE: 16}
"""For requests that name a second inode: the offset of its ID in the request body."""
_ID: Final = struct.Struct("=Q")


def first_id(branch: int) -> int:
    """Return the ID of a branch's root directory."""
    return branch << BRANCH_SHIFT | ROOT_ID


def branch_of(node_id: int) -> int:
    """Return the branch to which an inode belongs."""
    return node_id >> BRANCH_SHIFT


def crosses_branches(opcode: int, node_id: int, body: Buffer) -> bool:
    """Whether a request names inodes of two branches, which count as separate file systems.  Raises WireError."""
    offset = _SECOND_NODE.get(opcode)
    if offset is None:
        return False
    if len(body) < offset + _ID.size:
        raise WireError("a request without its second inode")
    return branch_of(_ID.unpack_from(body, offset)[0]) != branch_of(node_id)
