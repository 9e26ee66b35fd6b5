"""Reads and writes many address ranges ("runs") of another process with one system call and one copy.

process_vm_readv(2) and process_vm_writev(2) respect page protections.  What they cannot transfer goes through
/proc/PID/mem, which copies every page twice, and ignores protections at least for a tracer.
"""

import array
import ctypes
import errno
import itertools
import os
from collections.abc import Callable, Sequence
from functools import partial
from typing import Self

from migrated.core.page_runs import Run, size_of, split, union, within
from migrated.core.x86 import PAGE_BYTES
from migrated.linux.libc import libc
from migrated.ptrace.protected_pages import TracingThread, WriteMemory

RUNS_LIMIT = 1024
"""The most runs per call: IOV_MAX."""
_Transfer = Callable[..., int]
_Piece = tuple[int, memoryview]
"""An address in the process, and the local buffer for it."""


class ProcessMemory:
    """The memory of a process, as a context manager.  All methods block and raise OSError.

    `keeps_sharing`: read only through /proc/PID/mem, since process_vm_readv(2) gives the process its own copy of each
    page that it shares since a fork.  `may_exec`: write only through it, since it stays with the present program.
    process_vm_writev(2) would write into the next one, which may be set-user-ID.

    If the kernel refuses a protected page (ptrace/protected_pages.py), `defer` gets the write, or `tracer` makes the
    access.  Without either, it fails as for an unmapped page.

    `spared`: ranges that `write` leaves as they are.
    """

    def __init__(
        self,
        pid: int,
        *,
        keeps_sharing: bool = False,
        may_exec: bool = False,
        tracer: TracingThread | None = None,
        defer: WriteMemory | None = None,
        spared: Sequence[Run] = (),
    ) -> None:
        self._pid = pid
        self._keeps_sharing, self._may_exec = keeps_sharing, may_exec
        self._tracer, self._defer, self._spared = tracer, defer, spared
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
        if refused := self._copy(runs, into, None if self._keeps_sharing else libc.process_vm_readv, os.preadv):
            self._copy_as_tracer(refused, os.preadv)

    def write(self, runs: Sequence[Run], data: memoryview) -> None:
        """Write `data` to the runs.  It must be a writable buffer, because ctypes takes its address."""
        if not (self._spared and within(runs, self._spared)):
            self._write(runs, data)
            return
        pieces = (piece for run in runs for piece in split(*run, self._spared))
        for is_spared, group in itertools.groupby(pieces, key=lambda piece: piece[2]):
            some = [(address, length) for address, length, _ in group]
            if not is_spared:
                self._write(some, data[: size_of(some)])
            data = data[size_of(some) :]

    def _write(self, runs: Sequence[Run], data: memoryview) -> None:
        refused = self._copy(runs, data, None if self._may_exec else libc.process_vm_writev, os.pwritev)
        if self._defer is not None:
            for address, part in refused:
                self._defer(self._pid, address, bytes(part))
        elif refused:
            self._copy_as_tracer(refused, os.pwritev)

    def _copy(
        self, runs: Sequence[Run], local_buffer: memoryview, vectored: _Transfer | None, fallback: _Transfer
    ) -> list[_Piece]:
        """Returns what the kernel has refused."""
        if not local_buffer:
            return []
        # The descriptor stays bound to the process, but its PID can be reused.  Never write to a new owner of the PID.
        self._copy_by_file([(runs[0][0], memoryview(bytearray(1)))], os.preadv)
        local_iov = array.array("Q", (ctypes.addressof(ctypes.c_char.from_buffer(local_buffer)), len(local_buffer)))
        remote_iov = array.array("Q", itertools.chain.from_iterable(runs))
        done = (
            max(0, vectored(self._pid, local_iov.tobytes(), 1, remote_iov.tobytes(), len(runs), 0)) if vectored else 0
        )
        left, end = [], 0
        for address, length in runs:
            if done < (end := end + length):
                left.append((address + length - (end - done), local_buffer[done:end]))
                done = end
        return self._copy_by_file(left, fallback)

    def _copy_by_file(self, pieces: list[_Piece], transfer: _Transfer) -> list[_Piece]:
        """Returns the pages that the kernel has refused, which it does only while the process lives."""
        refused = []
        for address, part in pieces:
            skipped, done = [], 0
            while done < len(part):
                try:
                    count = transfer(self._fd, [part[done:]], address + done)
                except OSError as error:
                    if error.errno != errno.EIO:
                        raise
                    skipped.append((done, count := PAGE_BYTES - (address + done) % PAGE_BYTES))
                if not count:
                    raise ProcessLookupError("the process is gone")
                done += count
            refused += [(address + at, part[at : at + length]) for at, length in union(skipped)]
        return refused

    def _copy_as_tracer(self, pieces: list[_Piece], transfer: _Transfer) -> None:
        if self._tracer is not None:
            pieces = self._tracer.run(self._pid, partial(self._copy_by_file, pieces, transfer))
        if pieces:
            raise OSError(errno.EIO, f"{os.strerror(errno.EIO)} at {pieces[0][0]:#x} of process {self._pid}")
