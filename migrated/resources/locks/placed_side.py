"""flock(2) in a placed job.  The file server holds the locks that are taken without waiting, as rustc does.

Any other lock causes a recall: one on a directory would stay on the host, one on an inherited file belongs to home's
open file description, and a job that waits for a lock might as well wait at home.
"""

from __future__ import annotations

import contextlib
import fcntl
import stat
from collections.abc import AsyncIterator
from typing import Final

from migrated.core.x86 import Call
from migrated.linux.cached_stat import stat_cached
from migrated.linux.seccomp_notify import InterceptedCall, answer
from migrated.probe.maps import read_status
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide
from migrated.resources.locks.flock_holders import add_unlocked
from migrated.resources.locks.messages import InheritedInodes, Lockers

_LOCKERS_MAX: Final = 1024


class PlacedLocks(GuestSide):
    syscalls = (Call.FLOCK,)

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        self._inherited = arrival.prepare.section(InheritedInodes).inherited_inodes
        self._lockers: set[int] = set()

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if not self._is_served(call) or len(self._lockers) >= _LOCKERS_MAX:
            return False
        self._lockers.add(int(read_status(call.tid)["NStgid"].split()[-2]))  # the job's namespace is the innermost
        answer(listener, call, None)
        return True

    def _is_served(self, call: InterceptedCall) -> bool:
        try:
            file, root = stat_cached(f"/proc/{call.tid}/fd/{call.integer(0)}"), stat_cached(f"/proc/{call.tid}/root")
        except OSError:
            return False
        is_own = stat.S_ISREG(file.st_mode) and file.st_dev == root.st_dev and file.st_ino not in self._inherited
        return is_own and bool(call.integer(1) & (fcntl.LOCK_NB | fcntl.LOCK_UN))

    @contextlib.asynccontextmanager
    async def saving(self, departure: Departure) -> AsyncIterator[None]:
        departure.answer.add(Lockers(sorted(self._lockers)))
        add_unlocked(self.guest, departure)
        yield
