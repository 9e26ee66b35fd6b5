"""Lets a multi-user file server run each request with the rights that the requesting user has on this node.

Root, this node's own users and the same people on other nodes act as the account of their uid, with the groups that it
has here.  Anybody else is a stranger, and acts under an id that no account has.  That leaves it the rights of "other",
and the files that it makes itself.

Sets the thread's file system uid and gid, and its groups.  The kernel drops root's file capabilities with that identity
and restores them when it is reset.
"""

import errno
import hashlib
import os
import pwd
import stat
import time
from typing import Final, NamedTuple

from migrated.core.same_people import SamePeople, is_same_person
from migrated.linux import fs_syscalls
from migrated.linux.credentials import account_name
from migrated.mfs.protocol.empty_xattrs import may_have_acl
from migrated.mfs.protocol.inode import Inode
from migrated.mfs.protocol.requesters import Requester

REMEMBERED_S: Final = 60.0
"""How long a user's groups are cached."""
MAX_REMEMBERED: Final = 4096
NOBODY: Final = 65534
"""As a uid, it serves all strangers in a container whose user namespace lacks STRANGER_IDS."""
STRANGER_IDS: Final = range(0x78000000, 0x7C000000)
"""Above the ranges of directory services and containers, and below 2**31, which some programs take for negative."""
_COMPARED_S: Final = 1.0
"""How long it is believed that a uid's name here is the requester's."""


def is_searched_alike(directory: Inode) -> bool:
    """Whether the kernel of another node is right about who may search the directory.

    It compares bare uids and gids, and then lets any process use the names that it has cached for another.
    """
    if directory.fd < 0:
        return False
    status = os.stat(directory.fd)
    if not (searchers := status.st_mode & (stat.S_IXGRP | stat.S_IXOTH)):
        return status.st_uid == 0
    return searchers == stat.S_IXGRP | stat.S_IXOTH and not may_have_acl(directory)


def stranger_id(home: int, uid: int) -> int:
    """The uid and gid of a stranger.  They are the same at each visit, and keep strangers from each other's files."""
    return STRANGER_IDS[int.from_bytes(hashlib.sha256(b"%d %d" % (home, uid)).digest()[:8]) % len(STRANGER_IDS)]


class AccountRule(NamedTuple):
    """Whom the server on node `own` takes for its accounts, on a connection from the node `client`."""

    own: int
    client: int
    same_people: SamePeople = False

    def has_account(self, requester: Requester) -> bool:
        """False for a stranger.  May block on the name service."""
        if requester.uid == 0 or requester.home == self.own:
            return True
        return bool(self.same_people) and is_same_person(self.same_people, requester.name, account_name(requester.uid))


class Impersonator:
    """The file system identity of the calling thread, initially root. Another node's group ids are not trusted.

    `requester` is the user whom the client has introduced last.  Any other uid is root's or a stranger's.
    """

    def __init__(self, rule: AccountRule) -> None:
        self.requester = Requester(0)
        self.uid = 0
        """The user that the thread currently acts as."""
        self._rule = rule
        self._now: tuple[Requester, int] | None = None
        self._until_s = 0.0
        self._known: dict[int, tuple[float, int, list[int]]] = {}
        self._strangers: dict[int, int] = {}
        os.setgroups([])

    def introduce(self, requester: Requester) -> None:
        """Take the following requests of that uid for this user's.  From now on its files show it as their owner."""
        self.requester = requester
        if not self._rule.has_account(requester):
            self._note_stranger(requester)

    def shown_owner(self, uid: int) -> int:
        """A stranger's files show its own uid, or its kernel would deny it the rights of their owner."""
        return self._strangers.get(uid, uid)

    def become(self, uid: int, gid: int) -> None:
        """Act for the user `uid`.  An account gets the group `gid` if it belongs to it here, else its primary group.

        Raises OSError.
        """
        requester = self.requester if self.requester.uid == uid else Requester(uid)
        if (requester, gid) == self._now and time.monotonic() < self._until_s:
            return
        self._now = None
        fs_syscalls.set_fs_ids(0, 0)
        if self._rule.has_account(requester):
            own_gid, groups = self._groups(uid)
            is_set = self._set(uid, gid if gid in groups or uid == 0 else own_gid, groups)
        else:
            number = self._note_stranger(requester)
            is_set = self._set(number, number, []) or self._set(NOBODY, NOBODY, [])
        if not is_set:
            raise OSError(errno.EACCES, "this node's user namespace lacks the ids")
        self._now, self._until_s = (requester, gid), time.monotonic() + _COMPARED_S

    def _note_stranger(self, requester: Requester) -> int:
        """Returns its id."""
        if len(self._strangers) >= MAX_REMEMBERED:
            self._strangers.clear()
        self._strangers[number := stranger_id(requester.home or self._rule.client, requester.uid)] = requester.uid
        return number

    def _set(self, uid: int, gid: int, groups: list[int]) -> bool:
        os.setgroups(groups)
        fs_syscalls.set_fs_ids(uid, gid)
        self.uid = uid
        return fs_syscalls.fs_ids() == (uid, gid)

    def _groups(self, uid: int) -> tuple[int, list[int]]:
        """The user's primary group, and all groups."""
        now = time.monotonic()
        known = self._known.get(uid)
        if known is None or now - known[0] > REMEMBERED_S:
            if len(self._known) >= MAX_REMEMBERED:
                self._known.clear()
            try:
                entry = pwd.getpwuid(uid)
                known = (now, entry.pw_gid, os.getgrouplist(entry.pw_name, entry.pw_gid))
            except KeyError:
                known = (now, NOBODY, [])
            self._known[uid] = known
        return known[1:]
