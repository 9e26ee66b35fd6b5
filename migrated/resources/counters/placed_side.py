"""Keeps a program's virtual machine away from the directory of the counters.

Every new virtual machine opens and locks all files there, to find stale ones.  If it cannot create its own, it keeps
its counters in memory and says nothing.
"""

from __future__ import annotations

import errno
import os

from migrated.core.x86 import Call
from migrated.linux.seccomp_notify import OPENAT, InterceptedCall, answer
from migrated.probe.status import read_profile
from migrated.resources.interface.guest_side import GuestSide


class PlacedCounters(GuestSide):
    syscalls = (OPENAT, Call.FLOCK)

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if not (counters := read_profile(call.tid).optional_counters):
            return False
        if call.number == OPENAT and call.integer(2) & os.O_CREAT and _link(call, "cwd").startswith(counters):
            answer(listener, call, errno.EROFS)
        elif call.number == Call.FLOCK and _link(call, f"fd/{call.integer(0)}").startswith(counters):
            answer(listener, call, errno.EWOULDBLOCK)  # while it held the lock, the file's creator could not get it
        else:
            return False
        return True


def _link(call: InterceptedCall, name: str) -> str:
    try:
        return os.readlink(f"/proc/{call.tid}/{name}")
    except OSError:  # the thread has ended, or the descriptor is bad
        return ""
