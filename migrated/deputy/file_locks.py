"""The locks on files that an original holds, and their changes while its body is away."""

from __future__ import annotations

import contextlib
import fcntl
import os
from collections.abc import Iterator
from typing import Final

from migrated.core.file_locks import (
    FLOCK,
    NONE,
    OFD_GETLK,
    OFD_SETLK,
    OPEN_FILE,
    POSIX,
    READ,
    WRITE,
    FileLock,
    from_kernel,
    to_kernel,
)
from migrated.core.x86 import Call
from migrated.deputy.create import Hollow
from migrated.deputy.remote_calls import order
from migrated.probe.fdinfo import descriptor_locks
from migrated.ptrace.tracee import Tracee

_COMMANDS: Final = {POSIX: (fcntl.F_GETLK, fcntl.F_SETLK), OPEN_FILE: (OFD_GETLK, OFD_SETLK)}
_FLOCK_WORDS: Final = {READ: fcntl.LOCK_SH, WRITE: fcntl.LOCK_EX, NONE: fcntl.LOCK_UN}
_STRUCT_BYTES = 32


def read_file_locks(pid: int) -> Iterator[FileLock]:
    """The locks that the descriptors of the process stand for; none of one that has ended."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        for number in os.listdir(f"/proc/{pid}/fdinfo"):
            with contextlib.suppress(FileNotFoundError):
                yield from descriptor_locks(pid, int(number))


def change_lock(hollow: Hollow, wanted: FileLock) -> None:
    """Have the deputy take, convert or give back a lock.  Blocks for a millisecond, never for the lock: raises OSError
    EAGAIN instead.  Raises ProcessGone.
    """

    order(hollow.pid, hollow, lambda tracee: set_lock(tracee, hollow.stack, wanted))


def set_lock(tracee: Tracee, scratch: int, wanted: FileLock) -> None:
    """The same for a prepared thread; `scratch`: memory of its own that may be written over."""
    if wanted.kind == FLOCK:
        tracee.call(Call.FLOCK, wanted.fd, _FLOCK_WORDS[wanted.type] | fcntl.LOCK_NB)
        return
    tracee.write(scratch, to_kernel(wanted.type, wanted.start, wanted.end))
    tracee.call(Call.FCNTL, wanted.fd, _COMMANDS[wanted.kind][1], scratch)


def lock_in_the_way(hollow: Hollow, wanted: FileLock) -> FileLock:
    """What keeps the deputy from a record lock (type NONE: nothing).  Raises OSError, ProcessGone."""

    def test(tracee: Tracee) -> FileLock:
        tracee.write(hollow.stack, to_kernel(wanted.type, wanted.start, wanted.end))
        tracee.call(Call.FCNTL, wanted.fd, _COMMANDS[wanted.kind][0], hollow.stack)
        kind, start, end, pid = from_kernel(tracee.read(hollow.stack, _STRUCT_BYTES))
        return FileLock(pid, -1, wanted.kind, kind, start, end)

    return order(hollow.pid, hollow, test)
