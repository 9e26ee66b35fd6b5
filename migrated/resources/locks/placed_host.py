"""File locks in a placed job.

The file server holds those that no other process can tell from a lock at home: an flock(2) that is taken without
waiting, SQLite's read locks, and the record locks that a compiler takes on its notes for gcov and on profiles.  A
record lock in the file server shows no PID to F_GETLK and takes no part in the detection of deadlocks; users of those
files need neither.  The deputy takes the other record locks, as for a moved job.

Any other lock causes a recall: one on a directory would stay on the host, one on an inherited file belongs to home's
open file description, and a job that waits for an flock(2) might as well wait at home.
"""

import contextlib
import fcntl
import os
from collections.abc import AsyncIterator
from typing import Final

from msgspec.structs import replace

from migrated.core.file_locks import WRITE, LockTarget
from migrated.core.recall import Cause
from migrated.core.x86 import Call
from migrated.linux.cached_stat import stat_cached
from migrated.linux.seccomp_notify import InterceptedCall, answer
from migrated.mfs.protocol.open_leases import is_likely_locked
from migrated.probe.fds import open_flags
from migrated.probe.maps import read_status
from migrated.probe.other_holders import identity
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide
from migrated.resources.locks.flock_holders import add_unlocked
from migrated.resources.locks.messages import InheritedInodes, Lockers
from migrated.resources.locks.unnamed_locks import CHANGES, action_of, involves_pid, target_of, type_of
from omprotocol.known_programs import LOCKED_TO_READ, LOCKED_TO_WRITE

_LOCKERS_MAX: Final = 1024
_RECORD_CALLS_MAX: Final = 256
"""Each call takes a millisecond or more, so a job that makes many is faster at home."""


class PlacedLocks(GuestSide):
    syscalls = (Call.FLOCK, Call.FCNTL)

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        self._inherited = arrival.prepare.section(InheritedInodes).inherited_inodes
        self._lockers: dict[int, int] = {}
        """PID in the standing jail -> PID in the job."""
        self._locked_by_deputy: set[int] = set()
        self._record_calls = 0

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        try:
            file = target_of(call)
            if file is None or file.inode in self._inherited or len(self._lockers) >= _LOCKERS_MAX:
                return False
            needs_deputy = False
            if not self._is_for_file_server(call, file):
                if not self._serves_record_lock(call, file):
                    return False
                needs_deputy = involves_pid(call)
        except OSError, OverflowError:  # a bad argument, which home's kernel reports
            return False
        *_, in_jail, in_job = map(int, read_status(call.tid)["NStgid"].split())
        self._lockers[in_jail] = in_job
        if needs_deputy:
            self._locked_by_deputy.add(file.inode)
            self.guest.recall(listener, call, Cause.RECORD_LOCK, action_of(call), replace(file, pid_in_jail=in_jail))
        else:
            answer(listener, call, None)
        return True

    def _is_for_file_server(self, call: InterceptedCall, file: LockTarget) -> bool:
        if call.number == Call.FLOCK:  # a return could not keep both kinds of lock
            return bool(call.integer(1) & (fcntl.LOCK_NB | fcntl.LOCK_UN)) and file.inode not in self._locked_by_deputy
        suffixes = LOCKED_TO_WRITE if _is_written(file.flags) else LOCKED_TO_READ
        return call.integer(1) == fcntl.F_SETLKW and os.fsdecode(file.path).endswith(suffixes)

    def _serves_record_lock(self, call: InterceptedCall, file: LockTarget) -> bool:
        """A return may be unable to take a write lock on a part of a file over from the file server."""
        if call.number != Call.FCNTL or call.integer(1) not in CHANGES:
            return False
        self._record_calls += 1
        if self._record_calls > _RECORD_CALLS_MAX:
            return False
        return (involves_pid(call) or type_of(call) != WRITE) and _reports_closes(call.tid, file)

    @contextlib.asynccontextmanager
    async def saving(self, departure: Departure) -> AsyncIterator[None]:
        departure.answer.add(Lockers(list(self._lockers), list(self._lockers.values())))
        add_unlocked(departure)
        yield


def _is_written(flags: int) -> bool:
    return flags & os.O_ACCMODE != os.O_RDONLY


def _reports_closes(tid: int, file: LockTarget) -> bool:
    """Whether home learns when the process closes any of its descriptors of the file, which releases its record locks.

    That is not so for a descriptor under an open lease.
    """
    status = stat_cached(f"/proc/{tid}/fd/{file.fd}")
    if is_likely_locked(status.st_size):
        return True
    numbers = map(int, os.listdir(f"/proc/{tid}/fd"))
    same = (fd for fd in numbers if identity(f"/proc/{tid}/fd/{fd}") == (status.st_dev, status.st_ino))
    return all(_is_written(open_flags(tid, fd)) for fd in same)
