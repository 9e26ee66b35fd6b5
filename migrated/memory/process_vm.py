"""Reads and writes many address ranges ("runs") of another process with one system call and one copy.

process_vm_readv(2) and process_vm_writev(2) respect page protections.  What they cannot transfer goes through
/proc/PID/mem, which ignores protections but copies every page twice.
"""

from __future__ import annotations

import array
import ctypes
import itertools
import os
from collections.abc import Callable, Sequence
from typing import Self

from migrated.core.page_runs import Run
from migrated.linux.libc import libc

RUNS_LIMIT = 1024
"""The most runs per call: IOV_MAX."""


class ProcessMemory:
    """The memory of a process, as a context manager.  All methods block and raise OSError.

    `keeps_sharing`: read only through /proc/PID/mem, since process_vm_readv(2) gives the process its own copy of each
    page that it shares since a fork.  `may_exec`: write only through it, since it stays with the present program.
    process_vm_writev(2) would write into the next one, which may be set-user-ID.
    """

    def __init__(self, pid: int, *, keeps_sharing: bool = False, may_exec: bool = False) -> None:
        self._pid = pid
        self._keeps_sharing, self._may_exec = keeps_sharing, may_exec
        self._fd = os.open(f"/proc/{pid}/mem", os.O_RDWR | os.O_CLOEXEC)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close /proc/PID/mem."""
        os.close(self._fd)

    def read(self, runs: Sequence[Run], into: memoryview) -> None:
        """Copy the address ranges `runs` of the process into the buffer `into`, one after another."""
        self._copy(runs, into, None if self._keeps_sharing else libc.process_vm_readv, os.preadv)

    def write(self, runs: Sequence[Run], data: memoryview) -> None:
        """Write `data` to the runs.  It must be a writable buffer, because ctypes takes its address."""
        self._copy(runs, data, None if self._may_exec else libc.process_vm_writev, os.pwritev)

    def _copy(
        self,
        runs: Sequence[Run],
        local_buffer: memoryview,
        vectored: Callable[..., int] | None,
        fallback: Callable[..., int],
    ) -> None:
        if not local_buffer:
            return
        # The descriptor stays bound to the process, but its PID can be reused.  Never write to a new owner of the PID.
        if not os.pread(self._fd, 1, runs[0][0]):
            raise ProcessLookupError("the process is gone")
        local_iov = array.array("Q", (ctypes.addressof(ctypes.c_char.from_buffer(local_buffer)), len(local_buffer)))
        remote_iov = array.array("Q", itertools.chain.from_iterable(runs))
        done = (
            max(0, vectored(self._pid, local_iov.tobytes(), 1, remote_iov.tobytes(), len(runs), 0)) if vectored else 0
        )
        end = 0
        for address, length in runs:
            end += length
            while done < end:
                if not (count := fallback(self._fd, [local_buffer[done:end]], address + length - (end - done))):
                    raise ProcessLookupError("the process is gone")
                done += count
