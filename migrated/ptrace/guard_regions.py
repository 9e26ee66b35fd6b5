"""Read and set guard regions: pages inside a mapping that fault on access, as below thread stacks in glibc 2.42.

/proc/PID/maps does not show them, and they survive when the memory of a process is dropped. Source: MADV_GUARD_INSTALL
in madvise(2), PAGEMAP_SCAN(2const).
"""

import ctypes
import fcntl
import struct
from typing import Final

from migrated.core.x86 import PAGE_BYTES, TASK_TOP, Call
from migrated.linux import kernel_features
from migrated.linux.kernel_features import PAGE_IS_GUARD, PAGEMAP_SCAN, Feature
from migrated.ptrace.tracee import Tracee

_INSTALL, _REMOVE = 102, 103
_SCAN_ARG: Final = struct.Struct("12Q")
"""struct pm_scan_arg."""
_WALK_END = 4
_REGION: Final = struct.Struct("2Q8x")
_BATCH = 256


def read_guards(pid: int) -> list[tuple[int, int]]:
    """Return (start, end) of each guard region; empty if this kernel cannot report them. Raises OSError."""
    if not kernel_features.has(Feature.GUARD_REGION_SCAN):
        return []
    found: list[tuple[int, int]] = []
    regions = ctypes.create_string_buffer(_BATCH * _REGION.size)
    start, end = 0, TASK_TOP - PAGE_BYTES
    with open(f"/proc/{pid}/pagemap", "rb", buffering=0) as pagemap:
        while start < end:
            where = start, end, 0, ctypes.addressof(regions), _BATCH
            request = bytearray(_SCAN_ARG.pack(_SCAN_ARG.size, 0, *where, 0, 0, PAGE_IS_GUARD, 0, PAGE_IS_GUARD))
            count = fcntl.ioctl(pagemap, PAGEMAP_SCAN, request)
            found += _REGION.iter_unpack(regions.raw[: count * _REGION.size])
            start = _SCAN_ARG.unpack(request)[_WALK_END] if count == _BATCH else end
    return found


def set_guards(main: Tracee, wanted: list[tuple[int, int]]) -> None:
    """Give a prepared process exactly these guard regions, before its pages are written.

    Raises OSError, ProcessGone.
    """
    present = read_guards(main.tid)
    if present != wanted:
        for advice, regions in ((_REMOVE, present), (_INSTALL, wanted)):
            for start, end in regions:
                main.call(Call.MADVISE, start, end - start, advice)
