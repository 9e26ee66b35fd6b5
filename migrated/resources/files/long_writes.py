"""Finds the writev(2) that FUSE would divide for its many buffers.  The file server could not tell from its parts."""

import contextlib
import os
import stat
import struct
from collections.abc import Container
from typing import Final

from migrated.core.syscall_table import numbers_of
from migrated.core.x86 import PAGE_BYTES
from migrated.linux.cached_stat import stat_cached
from migrated.linux.procfs import read_memory
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.mfs.protocol.whole_writes import REQUEST_PAGES
from migrated.probe.fds import open_flags

(WRITEV,) = numbers_of("writev")
_BUFFER: Final = struct.Struct("=QQ")
_BUFFERS_MAX: Final = 1024


def would_be_torn(call: InterceptedCall, logs: Container[int]) -> bool:
    """Whether other processes could write between its parts.  `logs`: the inode numbers of the contested logs."""
    with contextlib.suppress(OSError, OverflowError, struct.error):  # a bad argument, which the kernel reports
        file = stat_cached(f"/proc/{call.tid}/fd/{(fd := call.integer(0))}")
        if stat.S_ISREG(file.st_mode) and (file.st_ino in logs or open_flags(call.tid, fd) & os.O_APPEND):
            array = read_memory(call.tid, call.words[1], min(call.words[2], _BUFFERS_MAX) * _BUFFER.size)
            pages = ((start % PAGE_BYTES + size - 1) // PAGE_BYTES + 1 for start, size in _BUFFER.iter_unpack(array))
            return bool(sum(pages) > REQUEST_PAGES)
    return False
