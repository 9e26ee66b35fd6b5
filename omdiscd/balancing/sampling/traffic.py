"""Estimates the I/O of a process that would cross the network if it ran away from home. Read-only.

The kernel counts calls and bytes per process (proc_pid_io(5)), not per file. Devices that every node has cost nothing,
so reads are ignored if the process has /dev/zero or a random device open, and writes if its stdout is /dev/null.
`send` and `recv` are not counted there, so each wait of a process that has a socket counts as a call.

I/O in the first three CPU seconds is forgotten quickly, because it is mostly the loading of libraries. A new process
inherits the estimate from earlier runs of its program.
"""

import contextlib
import os
from typing import Final, NamedTuple

from migrated.linux.procfs import read_proc

_SOURCES: Final = ("/zero", "/random", "/urandom")
_OUTPUT: Final = 1
_READS: Final = 2
_DESCRIPTORS_CHECKED: Final = 8
# Generous estimates of the kernel's CPU time for a read or write, a page fault, and a byte copied or cleared.
_CALL_S: Final = 2e-6
_FAULT_S: Final = 3e-6
_BYTE_S: Final = 1e-9


class Traffic(NamedTuple):
    """`calls` and `size_bytes` since the first sample; `counters` are the kernel's rchar, wchar, syscr and syscw.

    `waits` is its count of voluntary context switches, None while it has no socket.  `last_reads`: the reads
    since the sample before, or since its start.
    """

    calls: int = 0
    size_bytes: int = 0
    counters: tuple[int, ...] = ()
    waits: int | None = None
    last_reads: int = 0


def io_counters(pid: int) -> tuple[int, ...]:
    """The kernel's rchar, wchar, syscr and syscw of a process.  Raises OSError."""
    return tuple(map(int, read_proc(pid, "io", 256).split()[1:8:2]))


def traffic_of(pid: int, before: Traffic) -> Traffic:
    """Return `before` plus the I/O since then; unchanged if /proc/PID/io cannot be read."""
    try:
        counters = io_counters(pid)
    except OSError:
        return before
    calls, size_bytes, known, waits_before, _ = before
    if not known:  # the first sample is all that most processes get, and it yields no rate
        return Traffic(calls, size_bytes, counters, last_reads=counters[_READS])
    opened = [_device(pid, fd) for fd in range(_DESCRIPTORS_CHECKED)]
    waits = _waits(pid) if any(name.startswith("socket:") for name in opened) else None
    if known != counters:
        read_bytes, written_bytes, reads, writes = (now - then for now, then in zip(counters, known, strict=True))
        if reads and not any(name in _SOURCES for name in opened):
            calls, size_bytes = calls + reads, size_bytes + read_bytes
        if writes and opened[_OUTPUT] != "/null":
            calls, size_bytes = calls + writes, size_bytes + written_bytes
    if waits is not None and waits_before is not None:
        calls = max(calls, before.calls + waits - waits_before)
    return Traffic(calls, size_bytes, counters, waits, counters[_READS] - known[_READS])


def uncounted_s(system_s: float, traffic: Traffic, faults: int, rss_bytes: int) -> float:
    """The part of a process's system time that its reads, writes and page faults do not explain."""
    read_bytes, written_bytes, reads, writes = traffic.counters or (0, 0, 0, 0)
    size_bytes = read_bytes + written_bytes + rss_bytes
    return max(0.0, system_s - (reads + writes) * _CALL_S - faults * _FAULT_S - size_bytes * _BYTE_S)


def _waits(pid: int) -> int | None:
    with contextlib.suppress(OSError, IndexError):
        return int(read_proc(pid, "status").partition(b"\nvoluntary_ctxt_switches:")[2].split()[0])
    return None


def _device(pid: int, fd: int) -> str:
    """The descriptor's path without /dev, as a guest's appears from outside its jail. Touches no file system."""
    with contextlib.suppress(OSError):
        return os.readlink(f"/proc/{pid}/fd/{fd}").removeprefix("/dev")
    return ""
