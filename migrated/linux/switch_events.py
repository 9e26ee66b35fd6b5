"""A descriptor that becomes readable when a thread next gets a processor, or ends.

It is a software perf event that counts nothing, so it needs no performance counters and works in a virtual machine.
Source: `context_switch` and `wakeup_watermark` in perf_event_open(2).
"""

import contextlib
import ctypes
import mmap
import os
import struct
from collections.abc import Iterator
from typing import Final

from migrated.linux.libc import libc

_SYS_PERF_EVENT_OPEN: Final = 298
_TYPE_SOFTWARE, _COUNT_SW_DUMMY, _FLAG_FD_CLOEXEC = 1, 9, 8
_WATERMARK, _CONTEXT_SWITCH = 1 << 14, 1 << 26
_ANY_CPU = _NO_GROUP = -1
_ATTRIBUTES: Final = struct.Struct("=IIQ24xQI12x")
"""Of perf_event_attr: type, size, config, the flags, and wakeup_watermark."""


@contextlib.contextmanager
def switch_event(tid: int) -> Iterator[int]:
    """Yields the descriptor.  Raises ProcessLookupError, or another OSError if this node allows no perf events."""
    attributes = _ATTRIBUTES.pack(_TYPE_SOFTWARE, _ATTRIBUTES.size, _COUNT_SW_DUMMY, _WATERMARK | _CONTEXT_SWITCH, 1)
    arguments = map(ctypes.c_long, (tid, _ANY_CPU, _NO_GROUP, _FLAG_FD_CLOEXEC))
    if (fd := libc.syscall(_SYS_PERF_EVENT_OPEN, attributes, *arguments)) < 0:
        raise OSError(ctypes.get_errno(), f"perf_event_open: {os.strerror(ctypes.get_errno())}")
    try:
        with mmap.mmap(fd, 2 * mmap.PAGESIZE):  # only a record in the ring buffer makes it readable
            yield fd
    finally:
        os.close(fd)
