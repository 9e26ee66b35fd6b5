"""The names that a job can use only at home.  Pure.

* Home has mounted a directory or file in two places.  A host has one mount for all of home's.  If both places were one
  inode there, they would share a parent and the flags of one mount.  If they were two, each would have its own cache,
  locks and watches.  So a connection serves an inode through the mount in which it was found first, for as long as the
  host's kernel knows it.
* An automount point is not mounted.  A lookup does not say whether the job's call would mount it.

The lookup of such a name gives a *stand-in*.  The proxy holds each request for one, and the job is recalled.  The
lookup itself is not held, since it locks the directory against the invalidations that a recall waits for.
"""

import errno
import os
from typing import Final

STAND_IN: Final = 1 << 61
"""The bit that marks the node id of a stand-in.  The server keeps no record of one."""
_AUTOMOUNT: Final = 1 << 60
_FILES, _MOUNTS = 1 << 36, 1 << 24


class StandIn(OSError):
    """A lookup has found such a name, with `status`.  `mount` and `file` tell its stand-in from others."""

    def __init__(self, mount: int, file: int, status: os.stat_result, *, is_automount: bool = False) -> None:
        super().__init__(errno.EREMOTE, "it can be used only at home")
        self.node_id = STAND_IN | _AUTOMOUNT * is_automount | mount % _MOUNTS * _FILES | file % _FILES
        self.status = status


def action_on(stand_in: int) -> bytes:
    """What a job that makes a request for this node id was about to do."""
    if stand_in & _AUTOMOUNT:
        return b"use an automount point that is not mounted"
    return b"use a second mount of a directory or file that is in use on its host"
