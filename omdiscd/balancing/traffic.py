"""How much a process reads and writes that would have to travel between its host and its home.  Reads only.

The kernel counts calls and bytes for a process as a whole (proc_pid_io(5)), not by file.  Devices that every node has
cost nothing away, so the reads of who has /dev/zero open are left out, and the writes of whose output is /dev/null.
"""

from __future__ import annotations

import contextlib
import os
from typing import Final, NamedTuple

_SOURCES: Final = ("/zero", "/random", "/urandom")
_OUTPUT: Final = 1
_DESCRIPTORS_LOOKED_AT: Final = 8


class Traffic(NamedTuple):
    """`calls` and `size_bytes` since the first look; `counters`: the kernel's rchar, wchar, syscr and syscw."""

    calls: int = 0
    size_bytes: int = 0
    counters: tuple[int, ...] = ()


def traffic_of(pid: int, before: Traffic) -> Traffic:
    """What it has grown to; as `before` where the kernel does not tell."""
    try:
        with open(f"/proc/{pid}/io", "rb") as file:
            counters = tuple(map(int, file.read(256).split()[1:8:2]))
    except OSError:
        return before
    calls, size_bytes, known = before
    if known and known != counters:
        read_bytes, written_bytes, reads, writes = (now - then for now, then in zip(counters, known, strict=True))
        if reads and not any(_device(pid, fd) in _SOURCES for fd in range(_DESCRIPTORS_LOOKED_AT)):
            calls, size_bytes = calls + reads, size_bytes + read_bytes
        if writes and _device(pid, _OUTPUT) != "/null":
            calls, size_bytes = calls + writes, size_bytes + written_bytes
    return Traffic(calls, size_bytes, counters)


def _device(pid: int, fd: int) -> str:
    """Its name below /dev, which is how a guest's looks from outside anyway.  Asks no file system."""
    with contextlib.suppress(OSError):
        return os.readlink(f"/proc/{pid}/fd/{fd}").removeprefix("/dev")
    return ""
