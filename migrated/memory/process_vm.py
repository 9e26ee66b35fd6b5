"""Many runs of another process's memory, read or written in one call and with one copy.

process_vm_readv(2) and its twin keep to the protection of pages.  What they leave undone goes through /proc/PID/mem,
which does not, and which copies every page twice.
"""

from __future__ import annotations

import array
import ctypes
import itertools
import os
from collections.abc import Callable, Sequence
from typing import Self

from migrated.images.pagemap import Run
from migrated.linux.libc import libc

RUNS_LIMIT = 1024
"""IOV_MAX."""


class ProcessMemory:
    """That of a process which stands still; a context manager.  Everything blocks, and raises OSError."""

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self._fd = os.open(f"/proc/{pid}/mem", os.O_RDWR | os.O_CLOEXEC)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        os.close(self._fd)

    def read(self, runs: Sequence[Run], room: memoryview) -> None:
        """Put the runs into `room`, one behind the other."""
        self._copy(runs, room, libc.process_vm_readv, os.preadv)

    def write(self, runs: Sequence[Run], data: memoryview) -> None:
        """The other way; `data` is a writable buffer."""
        self._copy(runs, data, libc.process_vm_writev, os.pwritev)

    def _copy(
        self, runs: Sequence[Run], ours: memoryview, at_once: Callable[..., int], forced: Callable[..., int]
    ) -> None:
        if not ours:
            return
        # The descriptor is bound to the process, its number is not: nobody who has got that since may be written to.
        if not os.pread(self._fd, 1, runs[0][0]):
            raise ProcessLookupError("the process is gone")
        here = array.array("Q", (ctypes.addressof(ctypes.c_char.from_buffer(ours)), len(ours)))
        there = array.array("Q", itertools.chain.from_iterable(runs))
        done = max(0, at_once(self._pid, here.tobytes(), 1, there.tobytes(), len(runs), 0))
        end = 0
        for address, length in runs:
            end += length
            while done < end:
                if not (count := forced(self._fd, [ours[done:end]], address + length - (end - done))):
                    raise ProcessLookupError("the process is gone")
                done += count
