"""The record locks that the file server may take and test, because their users never ask which process holds them.

F_GETLK gives the PID of the process that has made the call, and programs send signals to it.  A lock in the file server
has no PID, and a jail cannot show that of a process outside it.  So the deputy takes any other record lock, which is
slower, and any other test needs home.
"""

import fcntl
import os
import stat
from typing import Final

from migrated.core.file_locks import NONE, OFD_GETLK, LockTarget, from_kernel, is_database_lock
from migrated.core.x86 import Call
from migrated.linux.cached_stat import stat_cached
from migrated.linux.procfs import read_memory
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.probe.fds import open_flags
from omprotocol.known_programs import LOCKED_WITHOUT_PID

CHANGES: Final = (fcntl.F_SETLK, fcntl.F_SETLKW)
TESTS: Final = (fcntl.F_GETLK, OFD_GETLK)
_FLOCK_BYTES: Final = 32


def involves_pid(call: InterceptedCall) -> bool:
    """For an fcntl(2) that takes, releases or tests a record lock.  Raises OSError, OverflowError for bad arguments."""
    raw = read_memory(call.tid, call.words[2], _FLOCK_BYTES)
    if len(raw) < _FLOCK_BYTES:
        return False  # the kernel reports that
    kind, start, end, _ = from_kernel(raw)
    if kind == NONE or is_database_lock(start, end):
        return False
    return call.integer(1) in TESTS or not os.readlink(f"/proc/{call.tid}/fd/{call.integer(0)}").endswith(
        LOCKED_WITHOUT_PID
    )


def is_for_database(call: InterceptedCall) -> bool:
    """Like `involves_pid`: whether the range is that of a database's locks."""
    raw = read_memory(call.tid, call.words[2], _FLOCK_BYTES)
    return len(raw) == _FLOCK_BYTES and is_database_lock(*from_kernel(raw)[1:3])


def type_of(call: InterceptedCall) -> int:
    """READ, WRITE or NONE, for an fcntl(2) about a record lock.  Raises OSError, OverflowError for bad arguments."""
    return int.from_bytes(read_memory(call.tid, call.words[2], 2), "little")


def target_of(call: InterceptedCall) -> LockTarget | None:
    """The descriptor of an fcntl(2) or flock(2); None unless it is a file of the file server.  Raises OSError."""
    link = f"/proc/{call.tid}/fd/{(fd := call.integer(0))}"
    file = stat_cached(link)
    if not stat.S_ISREG(file.st_mode) or file.st_dev != stat_cached(f"/proc/{call.tid}/root").st_dev:
        return None
    return LockTarget(fd, open_flags(call.tid, fd), file.st_ino, os.fsencode(os.readlink(link)))


def action_of(call: InterceptedCall) -> str:
    """What an fcntl(2) or flock(2) is about to do, for the message of its recall."""
    return "ask which process holds a lock" if call.number == Call.FCNTL and call.integer(1) in TESTS else "lock a file"
