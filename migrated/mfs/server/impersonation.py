"""Lets a multi-user file server run each request with the identity of the requesting user.

Sets the thread's file system uid and gid, and the groups that this node gives the user. The kernel drops root's file
capabilities with that identity and restores them when it is reset.
"""

from __future__ import annotations

import os
import pwd
import stat
import time
from typing import Final

from migrated.linux import fs_syscalls
from migrated.mfs.protocol.empty_xattrs import may_have_acl
from migrated.mfs.protocol.inode import Inode

REMEMBERED_S: Final = 60.0
"""How long a user's groups are cached."""
MAX_REMEMBERED: Final = 4096
NO_GROUP: Final = 65534


def is_searched_by_mode(directory: Inode) -> bool:
    """Whether another node can check search permission on the directory without knowing this node's groups."""
    searchers = os.stat(directory.fd).st_mode & (stat.S_IXGRP | stat.S_IXOTH)
    return not searchers or (searchers == stat.S_IXGRP | stat.S_IXOTH and not may_have_acl(directory))


class Impersonator:
    """The file system identity of the calling thread, initially root. Another node's group ids are not trusted."""

    def __init__(self) -> None:
        self._now = (0, 0)
        self._since_s = time.monotonic()
        self._known: dict[int, tuple[float, int, list[int]]] = {}
        os.setgroups([])

    @property
    def uid(self) -> int:
        """The user that the thread currently acts as."""
        return self._now[0]

    def become(self, uid: int, gid: int) -> None:
        """Act as user `uid`, with group `gid` if the user belongs to it here, else the primary group.

        Raises OSError.
        """
        if (uid, gid) == self._now and time.monotonic() - self._since_s <= REMEMBERED_S:
            return
        self._now = (-1, -1)
        fs_syscalls.set_fs_ids(0, 0)
        self._since_s, own_gid, groups = self._groups(uid)
        os.setgroups(groups)
        fs_syscalls.set_fs_ids(uid, gid if gid in groups or uid == 0 else own_gid)
        self._now = (uid, gid)

    def _groups(self, uid: int) -> tuple[float, int, list[int]]:
        """The time at which the user's groups were looked up, the primary group, and all groups."""
        now = time.monotonic()
        known = self._known.get(uid)
        if known is None or now - known[0] > REMEMBERED_S:
            if len(self._known) >= MAX_REMEMBERED:
                self._known.clear()
            try:
                entry = pwd.getpwuid(uid)
                known = (now, entry.pw_gid, os.getgrouplist(entry.pw_name, entry.pw_gid))
            except KeyError:
                known = (now, NO_GROUP, [])
            self._known[uid] = known
        return known
