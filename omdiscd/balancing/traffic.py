"""Estimates the I/O of a process that would cross the network if it ran away from home. Read-only.

The kernel counts calls and bytes per process (proc_pid_io(5)), not per file. Devices that every node has cost nothing,
so reads are ignored if the process has /dev/zero or a random device open, and writes if its stdout is /dev/null.
"""

from __future__ import annotations

import contextlib
import os
from typing import Final, NamedTuple

_SOURCES: Final = ("/zero", "/random", "/urandom")
_OUTPUT: Final = 1
_DESCRIPTORS_CHECKED: Final = 8


class Traffic(NamedTuple):
    """`calls` and `size_bytes` since the first sample; `counters` are the kernel's rchar, wchar, syscr and syscw."""

    calls: int = 0
    size_bytes: int = 0
    counters: tuple[int, ...] = ()


def traffic_of(pid: int, before: Traffic) -> Traffic:
    """Return `before` plus the I/O since then; unchanged if /proc/PID/io cannot be read."""
    try:
        with open(f"/proc/{pid}/io", "rb") as file:
            counters = tuple(map(int, file.read(256).split()[1:8:2]))
    except OSError:
        return before
    calls, size_bytes, known = before
    if known and known != counters:
        read_bytes, written_bytes, reads, writes = (now - then for now, then in zip(counters, known, strict=True))
        if reads and not any(_device(pid, fd) in _SOURCES for fd in range(_DESCRIPTORS_CHECKED)):
            calls, size_bytes = calls + reads, size_bytes + read_bytes
        if writes and _device(pid, _OUTPUT) != "/null":
            calls, size_bytes = calls + writes, size_bytes + written_bytes
    return Traffic(calls, size_bytes, counters)


def _device(pid: int, fd: int) -> str:
    """The descriptor's path without /dev, as a guest's appears from outside its jail. Touches no file system."""
    with contextlib.suppress(OSError):
        return os.readlink(f"/proc/{pid}/fd/{fd}").removeprefix("/dev")
    return ""
