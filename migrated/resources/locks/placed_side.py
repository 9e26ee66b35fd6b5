"""File locks in a placed job.  The file server holds those that no other process can tell from a lock at home.

These are an flock(2) that is taken without waiting, and the record locks that a compiler takes on its notes for gcov
and on profiles.  Any other lock causes a recall: one on a directory would stay on the host, one on an inherited file
belongs to home's open file description, and a job that waits for a lock might as well wait at home.  A record lock in
the file server shows no PID to F_GETLK and takes no part in the detection of deadlocks; users of those files need
neither.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import stat
from collections.abc import AsyncIterator
from typing import Final

from migrated.core.compatibility import COMPILERS_REVISION
from migrated.core.x86 import Call
from migrated.linux.cached_stat import stat_cached
from migrated.linux.seccomp_notify import InterceptedCall, answer
from migrated.probe.fds import open_flags
from migrated.probe.maps import read_status
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide
from migrated.resources.locks.flock_holders import add_unlocked
from migrated.resources.locks.messages import InheritedInodes, Lockers
from omprotocol.known_programs import LOCKED_TO_READ, LOCKED_TO_WRITE

_LOCKERS_MAX: Final = 1024


class PlacedLocks(GuestSide):
    syscalls = (Call.FLOCK, Call.FCNTL)

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        self._inherited = arrival.prepare.section(InheritedInodes).inherited_inodes
        self._lockers: dict[int, int] = {}
        """PID in the standing jail -> PID in the job."""

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if not self._is_served(call) or len(self._lockers) >= _LOCKERS_MAX:
            return False
        *_, in_jail, in_job = map(int, read_status(call.tid)["NStgid"].split())
        self._lockers[in_jail] = in_job
        answer(listener, call, None)
        return True

    def _is_served(self, call: InterceptedCall) -> bool:
        link = f"/proc/{call.tid}/fd/{call.integer(0)}"
        try:
            file, root, name = stat_cached(link), stat_cached(f"/proc/{call.tid}/root"), os.readlink(link)
            is_written = open_flags(call.tid, call.integer(0)) & os.O_ACCMODE != os.O_RDONLY
        except OSError:
            return False
        is_own = stat.S_ISREG(file.st_mode) and file.st_dev == root.st_dev and file.st_ino not in self._inherited
        if call.number == Call.FLOCK:
            return is_own and bool(call.integer(1) & (fcntl.LOCK_NB | fcntl.LOCK_UN))
        suffixes = LOCKED_TO_WRITE if is_written else LOCKED_TO_READ
        is_known = call.integer(1) == fcntl.F_SETLKW and name.endswith(suffixes)
        return is_own and is_known and self.guest.home_revision >= COMPILERS_REVISION

    @contextlib.asynccontextmanager
    async def saving(self, departure: Departure) -> AsyncIterator[None]:
        departure.answer.add(Lockers(list(self._lockers), list(self._lockers.values())))
        add_unlocked(self.guest, departure)
        yield
