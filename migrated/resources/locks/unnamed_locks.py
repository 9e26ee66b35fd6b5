"""The record locks that may be taken and tested away, because their users never ask which process holds them.

F_GETLK gives the PID of the process that has made the call, and programs send signals to it.  A lock in the file server
has no PID, and a jail cannot show that of a process outside it.  So any other record lock or test needs home.
"""

from __future__ import annotations

import fcntl
import os
from typing import Final

from migrated.core.file_locks import NONE, OFD_GETLK, from_kernel
from migrated.core.x86 import Call
from migrated.linux.procfs import read_memory
from migrated.linux.seccomp_notify import InterceptedCall
from omprotocol.known_programs import LOCKED_WITHOUT_PID

TESTS: Final = (fcntl.F_GETLK, OFD_GETLK)
_DATABASE_BYTES: Final = range(1 << 30, (1 << 30) + 512)
"""The lock-byte page of SQLite's file format."""
_FLOCK_BYTES: Final = 32


def involves_pid(call: InterceptedCall) -> bool:
    """For an fcntl(2) that takes, releases or tests a record lock.  Raises OSError, OverflowError for bad arguments."""
    raw = read_memory(call.tid, call.words[2], _FLOCK_BYTES)
    if len(raw) < _FLOCK_BYTES:
        return False  # the kernel reports that
    kind, start, end, _ = from_kernel(raw)
    if kind == NONE or (start in _DATABASE_BYTES and end in _DATABASE_BYTES):
        return False
    return call.integer(1) in TESTS or not os.readlink(f"/proc/{call.tid}/fd/{call.integer(0)}").endswith(
        LOCKED_WITHOUT_PID
    )


def action_of(call: InterceptedCall) -> str:
    """What an fcntl(2) or flock(2) is about to do, for the message of its recall."""
    return "ask which process holds a lock" if call.number == Call.FCNTL and call.integer(1) in TESTS else "lock a file"
