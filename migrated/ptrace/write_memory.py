"""Writing to the memory of a stopped process, whatever its protection, shared memory included."""

import errno
import mmap

from migrated.core.x86 import Call
from migrated.probe.maps import read_mappings
from migrated.ptrace.tracee import Tracee


def write_memory(tracee: Tracee, address: int, data: bytes) -> None:
    """Write `data`, which lies in one mapping, to `address` in a prepared thread.

    Raises ProcessGone, and OSError where nothing is mapped, or something that the process has no right to change.
    """
    try:
        tracee.write(address, data)
    except OSError as error:
        shared = (one for one in read_mappings(tracee.tid) if one.is_shared and one.start <= address < one.end)
        if error.errno != errno.EIO or (mapping := next(shared, None)) is None:
            raise
        # /proc/PID/mem cannot write to read-only shared memory.  Root could, but the user chooses what is mapped there.
        whole = mapping.start, mapping.end - mapping.start
        tracee.call(Call.MPROTECT, *whole, mmap.PROT_READ | mmap.PROT_WRITE)
        try:
            tracee.write(address, data)
        finally:
            tracee.call(Call.MPROTECT, *whole, mapping.protection)
