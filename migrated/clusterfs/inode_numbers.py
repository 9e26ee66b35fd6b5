"""How one mount holds the files of many nodes: the numbers its kernel calls inodes by.

The upper bits of a FUSE node id name a branch, one connection to the file server of one node; that server counts its
inodes from the branch's first id, so that requests find their way and answers need no change.  Branch 0 is /mfs
itself.  A branch number is never used twice: what a lost connection knew is stale for ever.  Pure.
"""

from __future__ import annotations

import struct
from typing import Final

from migrated.mfs.protocol.fuse_constants import ROOT_ID, Opcode
from migrated.mfs.protocol.fuse_structs import Buffer, WireError

BRANCH_SHIFT: Final = 40
MAX_BRANCHES: Final = 1 << 64 - BRANCH_SHIFT
GREETING: Final = struct.Struct("=8sQ")
"""What a client says first: the word below, and the id its branch begins at."""
GREETING_WORD: Final = b"mfs 4\n\0\0"
MAX_WRITE_BYTES: Final = 256 << 10
_SECOND_NODE: Final[dict[int, int]] = {Opcode.RENAME: 0, Opcode.RENAME2: 0, Opcode.LINK: 0, Opcode.COPY_FILE_RANGE: 16}
"""Requests that name another inode, and where in their body."""
_ID: Final = struct.Struct("=Q")


def first_id(branch: int) -> int:
    """The id of the root of a branch."""
    return branch << BRANCH_SHIFT | ROOT_ID


def branch_of(node_id: int) -> int:
    """The branch an inode belongs to."""
    return node_id >> BRANCH_SHIFT


def crosses(opcode: int, node_id: int, body: Buffer) -> bool:
    """Whether a request joins inodes of two branches, which are file systems of their own.  Raises WireError."""
    offset = _SECOND_NODE.get(opcode)
    if offset is None:
        return False
    if len(body) < offset + _ID.size:
        raise WireError("a request without its second inode")
    return branch_of(_ID.unpack_from(body, offset)[0]) != branch_of(node_id)
