"""Guard regions: pages in the middle of a mapping that must not be touched, as below a thread's stack (glibc 2.42).

/proc/PID/maps does not show them, and dropping a process's memory leaves them.  Source: MADV_GUARD_INSTALL in
madvise(2), PAGEMAP_SCAN(2const).
"""

from __future__ import annotations

import ctypes
import fcntl
import struct
from typing import Final

from migrated.core.x86 import PAGE_BYTES, TASK_TOP, Call
from migrated.linux import kernel_features
from migrated.linux.kernel_features import PAGE_IS_GUARD, PAGEMAP_SCAN, Feature
from migrated.ptrace.tracee import Tracee

_INSTALL, _REMOVE = 102, 103
_QUESTION: Final = struct.Struct("12Q")
"""struct pm_scan_arg."""
_WALK_END = 4
_REGION: Final = struct.Struct("2Q8x")
_AT_ONCE = 256


def read_guards(pid: int) -> list[tuple[int, int]]:
    """Start and end of each; none where the kernel does not tell.  Raises OSError."""
    if not kernel_features.has(Feature.GUARD_REGION_SCAN):
        return []
    found: list[tuple[int, int]] = []
    regions = ctypes.create_string_buffer(_AT_ONCE * _REGION.size)
    start, end = 0, TASK_TOP - PAGE_BYTES
    with open(f"/proc/{pid}/pagemap", "rb", buffering=0) as pagemap:
        while start < end:
            where = start, end, 0, ctypes.addressof(regions), _AT_ONCE
            question = bytearray(_QUESTION.pack(_QUESTION.size, 0, *where, 0, 0, PAGE_IS_GUARD, 0, PAGE_IS_GUARD))
            count = fcntl.ioctl(pagemap, PAGEMAP_SCAN, question)
            found += _REGION.iter_unpack(regions.raw[: count * _REGION.size])
            start = _QUESTION.unpack(question)[_WALK_END] if count == _AT_ONCE else end
    return found


def set_guards(main: Tracee, wanted: list[tuple[int, int]]) -> None:
    """Have a held process, whose pages are yet to come, have these and no others.  Raises OSError, ProcessGone."""
    present = read_guards(main.tid)
    if present != wanted:
        for advice, regions in ((_REMOVE, present), (_INSTALL, wanted)):
            for start, end in regions:
                main.call(Call.MADVISE, start, end - start, advice)
