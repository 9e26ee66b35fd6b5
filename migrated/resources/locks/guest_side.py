"""Locks in the guest shim: says which files of a body hold one, and holds the calls that need home.

A restore in place cannot give a deputy the open file that holds an flock(2) without releasing its record locks on that
file.  A precaution precedes such an flock(2).

Before most record locks (see `unnamed_locks`), home is asked to prepare the deputy (see `lock_descriptors`).
"""

import contextlib
import fcntl
import stat
from collections.abc import AsyncIterator
from functools import partial

from migrated.core.file_locks import LockTarget
from migrated.core.recall import Cause
from migrated.core.x86 import Call
from migrated.linux.cached_stat import stat_cached
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide
from migrated.resources.locks.databases import DatabaseWrites
from migrated.resources.locks.flock_holders import add_unlocked
from migrated.resources.locks.messages import LockedInodes
from migrated.resources.locks.unnamed_locks import CHANGES, TESTS, action_of, involves_pid, target_of


class GuestLocks(GuestSide):
    syscalls = (Call.FCNTL, Call.FLOCK)

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        inodes = arrival.prepare.section(LockedInodes)
        self._record_locked = set(inodes.record_locked)
        self._databases = DatabaseWrites()
        self._any_locked = arrival.locked_inodes
        arrival.locked_inodes.update(inodes.any_locked)

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if _stays_on_host(call):
            self.guest.recall(listener, call, Cause.SYSTEM_CALL, "lock a directory or a special file")
            return True
        if database := self._database_to_judge(call):
            allow = partial(self._databases.allow, database)
            self.guest.recall(listener, call, Cause.DATABASE, "write to a database", database, allow)
            return True
        if not self._needs_home(call):
            return False
        if target := self._target_for_deputy(call):
            self._record_locked.add(target.inode)
            self._any_locked.add(target.inode)
        self.guest.recall(listener, call, Cause.RECORD_LOCK if target else Cause.PRECAUTION, action_of(call), target)
        return True

    def _database_to_judge(self, call: InterceptedCall) -> LockTarget | None:
        if call.number == Call.FCNTL and call.integer(1) == fcntl.F_SETLK:
            with contextlib.suppress(OSError, OverflowError):  # a bad argument, which the kernel reports
                return self._databases.to_be_judged(call)
        return None

    def _target_for_deputy(self, call: InterceptedCall) -> LockTarget | None:
        """None unless the call takes a record lock on a file of the tree's file server, and home can serve that."""
        if call.number == Call.FCNTL and call.integer(1) in CHANGES:
            with contextlib.suppress(OSError):  # closed meanwhile
                return target_of(call)
        return None

    def _needs_home(self, call: InterceptedCall) -> bool:
        with contextlib.suppress(OSError, OverflowError):  # a bad argument, which the kernel reports
            if call.number == Call.FLOCK:
                inode = stat_cached(f"/proc/{call.tid}/fd/{call.integer(0)}").st_ino
                return inode in self._record_locked and not call.integer(1) & fcntl.LOCK_UN
            return call.integer(1) in (*CHANGES, *TESTS) and involves_pid(call)
        return False

    @contextlib.asynccontextmanager
    async def saving(self, departure: Departure) -> AsyncIterator[None]:
        add_unlocked(departure)
        yield


def _stays_on_host(call: InterceptedCall) -> bool:
    """Whether the call changes a lock that only the host's kernel would see.  FUSE forwards those of regular files."""
    if call.number == Call.FLOCK or call.integer(1) in CHANGES:
        with contextlib.suppress(OSError):  # a bad descriptor, which the kernel reports
            return not stat.S_ISREG(stat_cached(f"/proc/{call.tid}/fd/{call.integer(0)}").st_mode)
    return False
