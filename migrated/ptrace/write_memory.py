"""Writing to the memory of a stopped process, whatever its protection, shared memory included."""

from __future__ import annotations

import errno
import os

from migrated.probe.maps import read_mappings
from migrated.ptrace.tracee import Tracee


def write_memory(tracee: Tracee, address: int, data: bytes) -> None:
    """Write `data`, which lies in one mapping, to `address`.  Raises OSError where nothing is mapped, ProcessGone."""
    try:
        tracee.write(address, data)
    except OSError as error:
        # /proc/PID/mem cannot write to a shared mapping that is read-only for the process.
        if error.errno != errno.EIO or not _put_shared(tracee.tid, address, data):
            raise


def _put_shared(pid: int, address: int, data: bytes) -> bool:
    """Write to the object behind a shared mapping through /proc/PID/map_files; return whether that succeeded."""
    for mapping in read_mappings(pid):
        if mapping.is_shared and mapping.start <= address and address + len(data) <= mapping.end:
            memory = os.open(f"/proc/{pid}/map_files/{mapping.start:x}-{mapping.end:x}", os.O_RDWR | os.O_CLOEXEC)
            try:
                return os.pwrite(memory, data, mapping.offset + address - mapping.start) == len(data)
            finally:
                os.close(memory)
    return False
