"""How MFS treats a directory or file that home has mounted in two places.  Pure.

A host has one mount for all of home's.  If both places were one inode there, they would share a parent and the flags
of one mount.  If they were two, each would have its own cache, locks and watches.  So a connection serves an inode
through the mount in which it was found first, for as long as the host's kernel knows it.  A lookup through any other
mount gives a *stand-in*.  The proxy holds each request for one, and the job is recalled.

The lookup itself is not held, since it locks the directory against the invalidations that a recall waits for.
"""

import errno
import os
from typing import Final

STAND_IN: Final = 1 << 61
"""The bit that marks the node id of a stand-in.  The server keeps no record of one."""
_MOUNT_SHIFT, _MOUNTS = 36, 1 << 24


class SecondMount(OSError):
    """A lookup has found the node `node_id`, with `status`, through another mount than its own."""

    def __init__(self, node_id: int, mount_id: int, status: os.stat_result) -> None:
        super().__init__(errno.EREMOTE, "it is in use through another mount")
        self.stand_in = STAND_IN | mount_id % _MOUNTS << _MOUNT_SHIFT | node_id
        self.status = status
