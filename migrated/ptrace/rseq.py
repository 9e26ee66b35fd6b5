"""Restartable sequences: a thread stopped inside a critical section must resume at the abort address.

The kernel arranges that only if the thread executes nothing else, such as an injected call, in between. Source: struct
rseq and struct rseq_cs, include/uapi/linux/rseq.h.
"""

import struct
from collections.abc import Callable

from migrated.core.rseq_area import CRITICAL_SECTION_OFFSET


def address_to_resume(read: Callable[[int, int], bytes], area: int, rip: int) -> int:
    """The abort address if a thread stopped at `rip` is inside a critical section, else `rip`.

    `read(address, length)` reads its memory; `area`: the address of its struct rseq, 0 when it has none.
    """
    if not area:
        return rip
    try:
        (section,) = struct.unpack("Q", read(area + CRITICAL_SECTION_OFFSET, 8))
        if not section:
            return rip
        _, _, start, length, abort = struct.unpack("IIQQQ", read(section, 32))
    except OSError, struct.error:
        return rip
    return int(abort) if start <= rip < start + length else rip
