"""Decides when to grant a directory lease, and builds its contents.

Compilers, shells and interpreters look up many missing names, as does any process that fills a directory. `make` and
`git status` look up one file after another. Home grants a lease once recent lookups have cost about as much as building
it will, so little is lost if no more follow. On a standing connection more jobs will follow, so one missing name
is enough for a small directory. Its leases carry no attributes, which would all have to be checked before each job.

`now` is in monotonic seconds.
"""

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

from migrated.core.fuse_root import INNER_ROOT, KERNEL_DIRECTORY
from migrated.linux.disks.file_systems import file_system_of
from migrated.mfs.modes import ServerConfig
from migrated.mfs.protocol.dir_leases import ANY_USER, User, caching_allowed, lease_message
from migrated.mfs.protocol.empty_xattrs import lacking
from migrated.mfs.protocol.fuse_wire import pack_entry, split_seconds
from migrated.mfs.protocol.inherited_paths import INHERITED_DIRECTORY
from migrated.mfs.protocol.inode import Inode
from migrated.mfs.server.caching.attr_leases import ATTR_LEASE_S, is_settled
from migrated.mfs.server.caching.dir_lease_table import DirLeaseTable
from migrated.mfs.server.caching.invalidation import Invalidator
from migrated.mfs.server.directory_notices import DIRECTORY as SPECIAL_DIRECTORY
from migrated.mfs.server.inode_table import NodeTable
from migrated.mfs.server.standing.leases import Leases, StandingLeases

BODY_LEASE_S: Final = 5.0
"""The lease of a moved job, which may use thousands of files in many directories in a random order."""
_MISSES_MIN, _FILES_MIN = 4, 2
_BYTES_PER_TRIP, _FILES_PER_TRIP = 4096, 8
"""How many bytes of a directory can be read, or how many files stat'ed, in the time of one round trip."""
NAMES_MAX, FILES_MAX = 8192, 2048
_DIRECTORY_BYTES_MAX: Final = 256 << 10
_TALLIES_MAX: Final = 1024
_GET_FLAGS: Final = 0x80086601
_UNLISTED_NAME_FLAGS: Final = 0x40000800  # FS_CASEFOLD_FL, FS_ENCRYPT_FL
_UNLISTED: Final = (
    b".",
    b"..",
    *map(str.encode, (INNER_ROOT, KERNEL_DIRECTORY, INHERITED_DIRECTORY)),
    SPECIAL_DIRECTORY,
)


class GrantSession(Protocol):
    """What granting a directory lease uses of the `session.ServerSession` that owns it."""

    nodes: NodeTable
    attr_leases: Leases
    watch: Invalidator | None
    has_labels: bool
    options: ServerConfig

    @property
    def user(self) -> int:
        """The user with whose rights the current request runs."""

    def attributes(self, st: os.stat_result) -> tuple[int, ...]:
        """The fields of a FUSE attribute record."""

    def cache_s(self, node: Inode) -> float:
        """How long the host's kernel may cache what it is sent about `node` now."""

    def guards_names(self, directory: Inode) -> bool:
        """Whether each use of a name in the directory must reach the server."""

    def lacks_watch(self, node: Inode) -> bool:
        """Whether the kernel must not cache the node."""

    def watch_file(self, node: Inode, status: os.stat_result) -> None:
        """Have a file's changes reported."""

    def may_lease(self, directory: Inode) -> bool:
        """Whether names in the directory may get attribute leases."""

    def remembers_missing(self, directory: Inode) -> bool:
        """Whether the host's kernel caches failed lookups in the directory."""


class _Tally:
    """Counts one user's recent lookups in one directory.

    `size` is the directory's size in bytes, read on demand. Once `found` reaches `files_at`, the lease is to carry
    LOOKUP replies too.
    """

    __slots__ = ("files_at", "found", "has_names", "missing", "size", "until_s")

    def __init__(self, until_s: float) -> None:
        self.until_s = until_s
        self.found = 0
        self.missing: set[bytes] = set()  # a set, so that polling for one name triggers no lease
        self.size: int | None = None
        self.has_names = False
        self.files_at = math.inf


class DirLeaseGranter:
    """Grants the directory leases of one connection. Its methods may block to read a directory and stat its files."""

    def __init__(self, session: GrantSession, keeper: DirLeaseTable) -> None:
        self.table = keeper
        self._session = session
        self._tallies: dict[tuple[int, User], _Tally] = {}

    def missed(self, directory: Inode, user: User, name: bytes, now: float) -> None:
        """Count a failed lookup that the kernel will not cache, and grant a lease if that is worthwhile."""
        user = ANY_USER if self._session.options.is_standing else user
        tally = self._tally(directory, user, now)
        if not tally.has_names:
            tally.missing.add(name)
            if _is_worthwhile(
                tally, directory, len(tally.missing), 0 if self._session.options.is_standing else _MISSES_MIN
            ):
                self._grant(directory, user, tally, now, may_have_files=False)
        elif self._session.options.is_standing and name not in _UNLISTED:
            self.table.is_missing(directory, name)

    def cached_as_missing(self, directory: Inode, name: bytes, now: float) -> None:
        """Count a failed lookup that the kernel will cache. A standing connection has the proxy answer further ones."""
        if not self._session.options.is_standing or (tally := self._tally(directory, ANY_USER, now)).has_names:
            return
        tally.missing.add(name)
        if _is_worthwhile(tally, directory, len(tally.missing), 1):
            self._grant(directory, ANY_USER, tally, now, may_have_files=False)

    def found(self, directory: Inode, user: User, now: float) -> None:
        """Count the lookup of a file that is new to the kernel, and grant a lease if that is worthwhile."""
        if self._session.options.is_standing:
            return
        tally = self._tally(directory, user, now)
        tally.found += 1
        is_due = (
            tally.found >= tally.files_at
            if tally.has_names
            else _is_worthwhile(tally, directory, tally.found, _FILES_MIN)
        )
        if is_due:
            self._grant(directory, user, tally, now, may_have_files=True)

    def watch_for_changes(self, directory: Inode, now: float) -> Callable[[], bool]:
        """Watch a directory, and return a function that says whether its names and files are still unchanged.

        The function always returns False if the directory cannot be watched reliably. Raises OSError.
        """
        if not self._can_watch(directory):
            return lambda: False
        given = self.table.begin(directory, now, with_files=True)

        def is_quiet() -> bool:
            if self.table.has_events():
                (self._session.watch or self.table).poll()
            return not given.asked_for and any(one is given for one in self.table.given.values())

        return is_quiet

    def _can_watch(self, directory: Inode) -> bool:
        if self._session.guards_names(directory):
            return False
        watch = self._session.watch
        return (watch is None or watch.enter(directory)) and file_system_of(directory.fd).is_watched

    def _tally(self, directory: Inode, user: User, now: float) -> _Tally:
        tally = self._tallies.get((directory.id, user))
        if tally is None or now >= tally.until_s:
            if len(self._tallies) >= _TALLIES_MAX:
                self._tallies.clear()
            tally = self._tallies[directory.id, user] = _Tally(now + self.table.held_s)
        return tally

    def _grant(self, directory: Inode, user: User, tally: _Tally, now: float, *, may_have_files: bool) -> None:
        session, keeper = self._session, self.table
        tally.has_names, tally.files_at, tally.until_s = True, math.inf, now + keeper.held_s
        try:
            if not self._can_watch(directory):
                return
            given = keeper.begin(directory, now, with_files=may_have_files)
            names = _names_in(directory)
            is_remembered = session.remembers_missing(directory)  # the kernel's own cache is better still
            is_cached = is_remembered and self._record_listing(directory, names, now)
            files_at = len(names) / _FILES_PER_TRIP if len(names) <= FILES_MAX else math.inf
            if may_have_files and tally.found >= files_at:
                entries = self._entries(directory, names)
            else:
                entries, tally.files_at = {}, max(files_at, _FILES_MIN)
        except OSError:  # lookups keep going to home, as for any unreadable directory
            return
        given.asked_for.update(itertools.filterfalse(entries.__contains__, names))
        listed = [*names, *_UNLISTED] if is_cached or not is_remembered else []
        keeper.tell(lease_message(directory.id, user, keeper.held_s, listed, entries))
        if is_cached:
            keeper.tell(caching_allowed(directory.id))

    def _record_listing(self, directory: Inode, names: list[bytes], now: float) -> bool:
        leases = self._session.attr_leases
        return isinstance(leases, StandingLeases) and leases.record_listing(directory, names, now)

    def _entries(self, directory: Inode, names: list[bytes]) -> dict[bytes, bytes]:
        """LOOKUP replies for the files that are not changing, and have only one name."""
        session, held_s, now = self._session, self.table.held_s, time.monotonic()
        options, leases, may_promise = session.options, session.attr_leases, session.may_lease(directory)
        # The kernel's timeout starts when the proxy hands it the reply: within `held_s`, and within that timeout.
        seconds, nanoseconds = split_seconds(options.cache_s / 2)
        cached, leased = (seconds, seconds, nanoseconds, nanoseconds), (int(ATTR_LEASE_S - held_s),) * 2 + (0, 0)
        entries, ids, checked, user = {}, {}, [], session.user
        for name in names:
            slot = directory.id, name
            try:
                status = os.stat(name, dir_fd=directory.fd, follow_symlinks=False)
                is_plain = stat.S_ISREG(status.st_mode) and status.st_nlink == 1 and status.st_dev == directory.key[0]
                # An existing attribute lease must match what the kernel last saw, and it may never see this reply.
                if not is_plain or not is_settled(status) or leases.node_at(slot) is not None:
                    continue
                node = session.nodes.add_unknown(status, directory, name)
            except OSError:  # a real lookup will report the error
                continue
            if node is not None:
                session.watch_file(node, status)
                times = 0, 0, 0, 0
                if not session.lacks_watch(node):
                    times = leased if leases.record(node, status, slot if may_promise else None, now) else cached
                entries[name] = pack_entry(node.id, 0, *times, *session.attributes(status))
                ids[slot] = node.id
                if status.st_uid != user:  # see Session.entry
                    checked.append((node, session.cache_s(node)))
        if session.watch is not None:
            session.watch.listed(ids)
        self.table.tell(lacking(checked, has_labels=session.has_labels))
        return entries


def _is_worthwhile(tally: _Tally, directory: Inode, lookups: int, least: int) -> bool:
    """Whether enough lookups have happened to justify reading the directory."""
    if lookups < least:
        return False
    if tally.size is None:
        tally.size = os.stat(directory.fd).st_size
    return tally.size <= _DIRECTORY_BYTES_MAX and lookups >= least + tally.size // _BYTES_PER_TRIP


def open_unnoticed(directory: Inode) -> int:
    """Open it for a listing that no job has asked for, and which should leave no access time. Raises OSError."""
    flags = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC
    try:
        return os.open(str(directory.fd), flags | os.O_NOATIME)
    except PermissionError:  # O_NOATIME is allowed only to the owner
        return os.open(str(directory.fd), flags)


def _names_in(directory: Inode) -> list[bytes]:
    """List the directory. Raises OSError, also if it is too large or has names that a listing omits."""
    fd = open_unnoticed(directory)
    try:
        kind = 0
        with contextlib.suppress(OSError):  # a file system without such flags
            kind = int.from_bytes(fcntl.ioctl(fd, _GET_FLAGS, bytes(8))[:4], sys.byteorder)
        if kind & _UNLISTED_NAME_FLAGS:
            raise OSError(errno.EOPNOTSUPP, "its files have names that are not listed")
        names = os.listdir(fd)
    finally:
        os.close(fd)
    joined = os.fsencode("\0".join(names))
    if len(names) > NAMES_MAX or len(joined) > _DIRECTORY_BYTES_MAX:
        raise OSError(errno.E2BIG, "too many names")
    return joined.split(b"\0") if names else []
