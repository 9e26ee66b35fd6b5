"""When a directory gets a roster, and what is on it.

Compilers, shells and interpreters look for many names that a directory lacks, and so does whoever fills it; `make` and
`git status` look up one file after the other.  Home makes a roster when the lookups of the last moment have taken about
as long as that will, so that little is lost when no more come.  `now`: monotonic seconds.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import itertools
import math
import os
import stat
import sys
import time
from collections.abc import Callable
from typing import Final, Protocol

from migrated.core.fuse_root import INNER_ROOT
from migrated.linux import fs_syscalls
from migrated.mfs.protocol.dir_leases import User, roster
from migrated.mfs.protocol.empty_xattrs import lacking
from migrated.mfs.protocol.fuse_wire import pack_entry, split_seconds
from migrated.mfs.protocol.inode import Node
from migrated.mfs.server.attr_leases import PROMISED_S, Promises, is_settled
from migrated.mfs.server.dir_lease_table import RosterKeeper
from migrated.mfs.server.inode_table import NodeTable
from migrated.mfs.server.invalidation import Watch
from migrated.mfs.server.socket_files import DIRECTORY as DOORS

_MISSES_MIN, _FILES_MIN = 4, 2
_BYTES_A_TRIP, _FILES_A_TRIP = 4096, 8
"""In the time of one round trip so much of a directory's size is read, or so many files are looked at."""
NAMES_MAX, FILES_MAX = 8192, 2048
_DIRECTORY_BYTES_MAX: Final = 256 << 10
_TALLIES_MAX: Final = 1024
_TRUTHFUL: Final = frozenset({0xEF53, 0x58465342, 0x9123683E, 0xF2F52010, 0x01021994})
"""ext2 to ext4, XFS, btrfs, F2FS, tmpfs: they list all that can be looked up, and only this kernel changes them."""
_GET_FLAGS: Final = 0x80086601
_OTHER_NAMES: Final = 0x40000800  # FS_CASEFOLD_FL, FS_ENCRYPT_FL
_UNLISTED: Final = (b".", b"..", INNER_ROOT.encode(), DOORS)


class GrantOptions(Protocol):
    """The server options that granting a directory lease depends on; see `session.ServerOptions`."""

    @property
    def entry_timeout_s(self) -> float:
        """How long the guest's kernel may cache a name."""

    @property
    def attr_timeout_s(self) -> float:
        """How long it may cache attributes."""

    @property
    def posix_acl(self) -> bool:
        """Whether it checks access control lists."""


class GrantSession(Protocol):
    """What granting a directory lease uses of the `session.Session` that owns it."""

    nodes: NodeTable
    promises: Promises
    watch: Watch | None
    has_labels: bool

    @property
    def options(self) -> GrantOptions:
        """The server's options."""

    @property
    def user(self) -> int:
        """The user with whose rights the current request runs."""

    def attributes(self, st: os.stat_result) -> tuple[int, ...]:
        """The fields of a FUSE attribute record."""

    def believed_s(self, node: Node) -> float:
        """How long the guest's kernel may cache what it is told of `node` now."""

    def may_promise(self, directory: Node) -> bool:
        """Whether names in the directory may get attribute leases."""

    def remembers_missing(self, directory: Node) -> bool:
        """Whether the guest's kernel caches failed lookups in the directory."""


class _Tally:
    """What one user has looked up in one directory.

    `size`: of that, in bytes, once it matters.  `files_at`: after so many were `found` the roster is to have the files.
    """

    __slots__ = ("files_at", "found", "has_names", "missing", "size", "until_s")

    def __init__(self, until_s: float) -> None:
        self.until_s = until_s
        self.found = 0
        self.missing: set[bytes] = set()  # who waits for one name is no reason
        self.size: int | None = None
        self.has_names = False
        self.files_at = math.inf


class RosterMaker:
    """For one connection.  Its methods block as long as to read a directory and to look at its files does."""

    def __init__(self, session: GrantSession, keeper: RosterKeeper) -> None:
        self.keeper = keeper
        self._session = session
        self._tallies: dict[tuple[int, User], _Tally] = {}

    def missed(self, directory: Node, user: User, name: bytes, now: float) -> None:
        """A name was not found, which the kernel will not remember."""
        tally = self._tally(directory, user, now)
        if not tally.has_names:
            tally.missing.add(name)
            if _pays(tally, directory, len(tally.missing), _MISSES_MIN):
                self._make(directory, user, tally, now, may_have_files=False)

    def found(self, directory: Node, user: User, now: float) -> None:
        """A file was found that the kernel did not know."""
        tally = self._tally(directory, user, now)
        tally.found += 1
        is_due = tally.found >= tally.files_at if tally.has_names else _pays(tally, directory, tally.found, _FILES_MIN)
        if is_due:
            self._make(directory, user, tally, now, may_have_files=True)

    def listens_to(self, directory: Node, now: float) -> Callable[[], bool]:
        """What tells that nothing has happened to its names and files from now on; never so where it cannot know.

        Raises OSError.
        """
        if not self._can_watch(directory):
            return lambda: False
        given = self.keeper.begin(directory, now, with_files=True)

        def is_quiet() -> bool:
            if self.keeper.has_events():
                (self._session.watch or self.keeper).look()
            return not given.asked_for and any(one is given for one in self.keeper.given.values())

        return is_quiet

    def _can_watch(self, directory: Node) -> bool:
        watch = self._session.watch
        return (watch is None or watch.enter(directory)) and fs_syscalls.file_system_type(directory.fd) in _TRUTHFUL

    def _tally(self, directory: Node, user: User, now: float) -> _Tally:
        tally = self._tallies.get((directory.id, user))
        if tally is None or now >= tally.until_s:
            if len(self._tallies) >= _TALLIES_MAX:
                self._tallies.clear()
            tally = self._tallies[directory.id, user] = _Tally(now + self.keeper.held_s)
        return tally

    def _make(self, directory: Node, user: User, tally: _Tally, now: float, *, may_have_files: bool) -> None:
        session, keeper = self._session, self.keeper
        tally.has_names, tally.files_at, tally.until_s = True, math.inf, now + keeper.held_s
        try:
            if not self._can_watch(directory):
                return
            given = keeper.begin(directory, now, with_files=may_have_files)
            names = _names_in(directory)
            is_remembered = session.remembers_missing(directory)  # by the kernel, which is better still
            files_at = len(names) / _FILES_A_TRIP if len(names) <= FILES_MAX else math.inf
            if may_have_files and tally.found >= files_at:
                entries = self._entries(directory, names)
            else:
                entries, tally.files_at = {}, max(files_at, _FILES_MIN)
        except OSError:  # each name will be asked for, as in any directory that may not be read
            return
        given.asked_for.update(itertools.filterfalse(entries.__contains__, names))
        keeper.tell(roster(directory.id, user, keeper.held_s, () if is_remembered else [*names, *_UNLISTED], entries))

    def _entries(self, directory: Node, names: list[bytes]) -> dict[bytes, bytes]:
        """The answers for files that are at rest, and of whose changes the directory's watch will hear."""
        session, held_s, now = self._session, self.keeper.held_s, time.monotonic()
        options, promises, may_promise = session.options, session.promises, session.may_promise(directory)
        # The kernel counts from when it is given an answer.
        entry, attr = split_seconds(options.entry_timeout_s - held_s), split_seconds(options.attr_timeout_s - held_s)
        believed, promised = (entry[0], attr[0], entry[1], attr[1]), (int(PROMISED_S - held_s),) * 2 + (0, 0)
        entries, ids, checked, user = {}, {}, [], session.user
        for name in names:
            slot = directory.id, name
            try:
                status = os.stat(name, dir_fd=directory.fd, follow_symlinks=False)
                is_plain = stat.S_ISREG(status.st_mode) and status.st_nlink == 1 and status.st_dev == directory.key[0]
                # A promise is compared with what the kernel was told last, and this it may never be told.
                if not is_plain or not is_settled(status) or promises.node_at(slot) is not None:
                    continue
                node = session.nodes.add_unknown(status, directory, name)
            except OSError:  # who asks will hear why
                continue
            if node is not None:
                is_promised = promises.told(node, status, slot if may_promise else None, now)
                times = promised if is_promised else believed
                entries[name] = pack_entry(node.id, 0, *times, *session.attributes(status))
                ids[slot] = node.id
                if status.st_uid != user:  # see Session.entry
                    checked.append((node, session.believed_s(node)))
        if session.watch is not None:
            session.watch.listed(ids)
        if options.posix_acl:
            self.keeper.tell(lacking(checked, has_labels=session.has_labels))
        return entries


def _pays(tally: _Tally, directory: Node, lookups: int, least: int) -> bool:
    """Whether it is time to read the directory."""
    if lookups < least:
        return False
    if tally.size is None:
        tally.size = os.stat(directory.fd).st_size
    return tally.size <= _DIRECTORY_BYTES_MAX and lookups >= least + tally.size // _BYTES_A_TRIP


def _names_in(directory: Node) -> list[bytes]:
    """Raises OSError, also when they are too many, or not all that can be looked up."""
    flags = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC
    try:
        fd = os.open(str(directory.fd), flags | os.O_NOATIME)
    except PermissionError:  # that is for its owner
        fd = os.open(str(directory.fd), flags)
    try:
        kind = 0
        with contextlib.suppress(OSError):  # a file system without such flags
            kind = int.from_bytes(fcntl.ioctl(fd, _GET_FLAGS, bytes(8))[:4], sys.byteorder)
        if kind & _OTHER_NAMES:
            raise OSError(errno.EOPNOTSUPP, "its files have names that are not listed")
        names = os.listdir(fd)
    finally:
        os.close(fd)
    joined = os.fsencode("\0".join(names))
    if len(names) > NAMES_MAX or len(joined) > _DIRECTORY_BYTES_MAX:
        raise OSError(errno.E2BIG, "too many names")
    return joined.split(b"\0") if names else []
