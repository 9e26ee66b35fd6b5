"""Keeps a program away from the files of its optional counters.

If it cannot create its file, it keeps its counters in memory and says nothing.  A new Java virtual machine also locks
all other files in that directory, to find stale ones.
"""

import errno
import os
import re

from migrated.core.x86 import Call
from migrated.linux.procfs import read_path_argument
from migrated.linux.seccomp_notify import OPENAT, InterceptedCall, answer
from migrated.probe.status import read_profile
from migrated.resources.interface.guest_side import GuestSide


class PlacedCounters(GuestSide):
    syscalls = (OPENAT, Call.FLOCK)

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if not (counters := read_profile(call.tid).optional_counters):
            return False
        if call.number == OPENAT and call.integer(2) & os.O_CREAT and re.fullmatch(counters, _opened_path(call)):
            answer(listener, call, errno.EROFS)
        elif call.number == Call.FLOCK and re.fullmatch(counters, _link(call, f"fd/{call.integer(0)}")):
            answer(listener, call, errno.EWOULDBLOCK)  # while it held the lock, the file's creator could not get it
        else:
            return False
        return True


def _opened_path(call: InterceptedCall) -> str:
    try:
        return os.path.join(_link(call, "cwd"), os.fsdecode(read_path_argument(call.tid, call.words[1])))
    except OSError, OverflowError:  # a bad address, which the kernel reports
        return ""


def _link(call: InterceptedCall, name: str) -> str:
    try:
        return os.readlink(f"/proc/{call.tid}/{name}")
    except OSError:  # the thread has ended, or the descriptor is bad
        return ""
