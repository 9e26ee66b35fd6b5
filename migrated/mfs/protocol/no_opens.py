"""The additions to MFS for a compiler jail, whose kernel sends no OPEN, OPENDIR or FLUSH.  Pure.

Home answers the first of each with ENOSYS, which holds for the whole mount.  A file that was not created then has the
handle 0, and Linux 6.1 sends no RELEASE even for one that was.
"""

import errno
import struct
from typing import Final

from migrated.mfs.protocol.fuse_wire import REPLY_HEADER_BYTES, notification

NEEDS_HOME: Final = errno.EREMOTE
"""The error for a request that only works at home.  The thread is held, and its job is recalled."""
HANDLE: Final = struct.Struct("=Q")
"""The first field of each request that has a handle, except GETATTR and SETATTR."""
_NODE: Final = struct.Struct("=Q")
_JOB_SHIFT, _JOBS = 36, 1 << 27


def writing_handle(node_id: int, job: int) -> int:
    """The handle through which `job` writes to a file that it has not created.  Home opens it at its first use."""
    return (_JOBS | job % _JOBS) << _JOB_SHIFT | node_id


def about_node(code: int, node_id: int, rest: bytes = b"") -> bytes:
    """Build one of these messages."""
    return notification(code, _NODE.pack(node_id) + rest)


def parse_about_node(message: memoryview) -> tuple[int, bytes]:
    """The node id and the rest of such a message."""
    return _NODE.unpack_from(message, REPLY_HEADER_BYTES)[0], bytes(message[REPLY_HEADER_BYTES + _NODE.size :])
