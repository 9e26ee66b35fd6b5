"""Waits for reads that can change a page without the kernel noting it.

A direct read (O_DIRECT, or FUSE without the page cache) pins its buffer first, which counts as the write, and fills it
later.  If the buffer is write-protected in between, it looks unchanged.  So after write-protecting, a round waits until
every thread has left the read that it may have been in.  Asynchronous reads belong to no thread, so it also
waits while the process has a ring for them.  Such a ring is new, since the survey refuses it.
"""

import contextlib
import os
import stat
from typing import Final, NamedTuple

from migrated.core.mapping_kinds import AIO_RING, IO_URING
from migrated.core.syscall_table import numbers_of
from migrated.linux.cached_stat import stat_cached
from migrated.linux.procfs import fields_of, read_proc, status_fields
from migrated.probe.maps import maps_lines
from migrated.probe.status import read_schedstat, read_syscall, syscalls_of_threads

_READS: Final = frozenset(numbers_of("read pread64 readv preadv preadv2"))
_IO_DESTROY: Final = 207
"""It unmaps the ring of Linux AIO first, and then waits for the reads."""
_COMPUTING_NS: Final = 10_000_000
"""A thread that has run for this long without sleeping is not waiting for a device or a server."""


class _Sample(NamedTuple):
    reads: int
    sleeps: int
    run_ns: int


class DirectReads:
    """The reads that the threads of process `pid` may be in now."""

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self._threads: dict[str, _Sample] = {}
        with contextlib.suppress(OSError):  # it has ended
            if any(self._may_be_direct(fd) for fd in os.listdir(f"/proc/{pid}/fd")):
                tasks = [f"{pid}/task/{tid}" for tid in os.listdir(f"/proc/{pid}/task")]
                self._threads = {task: sample for task in tasks if (sample := _sample(task))}

    def are_over(self) -> bool:
        """Whether all of them have ended.  Poll this."""
        if self._has_ring():
            return False
        for task, before in list(self._threads.items()):
            now = _sample(task)
            if now is None or now.reads != before.reads or self._is_elsewhere(task):
                del self._threads[task]
            elif now.sleeps != before.sleeps:
                self._threads[task] = now
            elif now.run_ns - before.run_ns > _COMPUTING_NS:
                del self._threads[task]
        return not self._threads

    def _has_ring(self) -> bool:
        try:
            if any(line.name in (AIO_RING, IO_URING) for line in maps_lines(self._pid, "[")):
                return True
        except OSError:  # it has ended
            return False
        return any(call.number == _IO_DESTROY for _, call in syscalls_of_threads(self._pid))

    def _is_elsewhere(self, task: str) -> bool:
        """Whether the thread is blocked, but not in such a read."""
        try:
            call = read_syscall(task)
        except OSError:  # it has ended
            return True
        is_reading = call.number in _READS and self._may_be_direct(str(call.arguments[0] & 0xFFFF_FFFF))
        return not (call.is_running or is_reading)

    def _may_be_direct(self, fd: str) -> bool:
        try:
            mode = stat_cached(f"/proc/{self._pid}/fd/{fd}").st_mode
        except OSError:  # it was closed
            return False
        return stat.S_ISREG(mode) or stat.S_ISBLK(mode)


def _sample(task: str) -> _Sample | None:
    reads = 0
    with contextlib.suppress(OSError):  # a kernel without I/O accounting
        reads = int(fields_of(read_proc(task, "io").decode().splitlines())["syscr"])
    try:
        return _Sample(reads, int(status_fields(task)["voluntary_ctxt_switches"]), read_schedstat(task)[0])
    except OSError:  # it has ended
        return None
