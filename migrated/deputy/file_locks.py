"""Read the file locks of a process, and take or release locks in a deputy on behalf of its body."""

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
from migrated.deputy.create import Deputy
from migrated.deputy.remote_calls import run_in_deputy
from migrated.probe.fdinfo import descriptor_locks
from migrated.ptrace.tracee import Tracee

_COMMANDS: Final = {POSIX: (fcntl.F_GETLK, fcntl.F_SETLK), OPEN_FILE: (OFD_GETLK, OFD_SETLK)}
_FLOCK_OPERATIONS: Final = {READ: fcntl.LOCK_SH, WRITE: fcntl.LOCK_EX, NONE: fcntl.LOCK_UN}
_STRUCT_BYTES = 32


def read_file_locks(pid: int) -> Iterator[FileLock]:
    """Yield the locks held through the descriptors of a process; nothing if it has exited."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        for number in os.listdir(f"/proc/{pid}/fdinfo"):
            with contextlib.suppress(FileNotFoundError):
                yield from descriptor_locks(pid, int(number))


def change_lock(deputy: Deputy, wanted: FileLock) -> None:
    """Make the deputy take, convert or release a lock. Blocks for about a millisecond.

    Never waits for the lock: raises OSError with EAGAIN instead. Raises ProcessGone.
    """

    run_in_deputy(deputy.pid, deputy, lambda tracee: set_lock(tracee, deputy.stack, wanted))


def set_lock(tracee: Tracee, scratch: int, wanted: FileLock) -> None:
    """Like `change_lock` for a thread that is already prepared. `scratch`: address of scratch memory in it."""
    if wanted.kind == FLOCK:
        tracee.call(Call.FLOCK, wanted.fd, _FLOCK_OPERATIONS[wanted.type] | fcntl.LOCK_NB)
        return
    tracee.write(scratch, to_kernel(wanted.type, wanted.start, wanted.end))
    tracee.call(Call.FCNTL, wanted.fd, _COMMANDS[wanted.kind][1], scratch)


def conflicting_lock(deputy: Deputy, wanted: FileLock) -> FileLock:
    """Return the lock that conflicts with the record lock `wanted` (type NONE if there is none).

    The test is made in the deputy. Raises OSError, ProcessGone.
    """

    def test(tracee: Tracee) -> FileLock:
        tracee.write(deputy.stack, to_kernel(wanted.type, wanted.start, wanted.end))
        tracee.call(Call.FCNTL, wanted.fd, _COMMANDS[wanted.kind][0], deputy.stack)
        kind, start, end, pid = from_kernel(tracee.read(deputy.stack, _STRUCT_BYTES))
        return FileLock(pid, -1, wanted.kind, kind, start, end)

    return run_in_deputy(deputy.pid, deputy, test)
