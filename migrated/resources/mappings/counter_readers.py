"""How long a process waits to read the performance counters of a Java virtual machine that is away.

A virtual machine that starts opens the counters of all others of its user, only to find those of ended ones by their
locks.  Tools such as jps do read them, so the owner is recalled.  But old values are better than a wait for a silent
host.  Source: cleanup_sharedmem_files and mmap_attach_shared in HotSpot's os/posix/perfMemory_posix.cpp.
"""

import contextlib
import math
import os
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.probe.maps import read_layout
from migrated.probe.status import read_syscall
from migrated.resources.mappings.openers import opens_for_reading
from omprotocol.known_programs import WATCHED_COUNTERS, WATCHED_COUNTERS_LIBRARY

_READER_S: Final = 2.0


def longest_wait_s(fd: int, tid: int) -> float:
    """For a thread that is opening the mapped file of `fd`.  0 if it will not look at the contents.  Blocks briefly."""
    with contextlib.suppress(OSError, ProcessGone):  # it has been killed, or the path is too long
        path = os.readlink(f"/proc/self/fd/{fd}")
        if WATCHED_COUNTERS.fullmatch(path) and tid and opens_for_reading(tid) and _has_library(tid):
            is_in_directory = os.readlink(f"/proc/{tid}/cwd") == os.path.dirname(path)
            return 0.0 if is_in_directory and not (read_syscall(tid).open_flags or 0) & os.O_NOFOLLOW else _READER_S
    return math.inf


def _has_library(tid: int) -> bool:
    return any(one.name.endswith(WATCHED_COUNTERS_LIBRARY) for one in read_layout(tid))
