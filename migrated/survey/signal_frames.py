"""Detects threads that are inside a signal handler, so that a move can wait for the handler to return.  Only reads.

The registers of the interrupted code are in a frame on the stack, where no move adapts them.  They may point into the
vdso, which differs between kernels, and the layout of the vector registers differs between processors.

An old frame can survive in a variable that was never initialised.  So a frame counts only while the thread blocks a
signal that it did not block before, as it does in any handler without SA_NODEFER.
Source: struct sigcontext in arch/x86/include/uapi/asm/sigcontext.h of Linux.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterable
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.linux.procfs import status_field
from migrated.probe.maps import read_layout, read_threads
from migrated.probe.status import read_syscall

_FRAME: Final = re.compile(rb"\x33\0\0\0\0\0\x2b\0.{16}(.{8})", re.DOTALL)
"""The fields cs, gs, fs and ss, which are the same for all 64-bit code, then err and trapno, and then oldmask."""
_SEARCHED_BYTES: Final = 32 << 10


def is_in_handler(pids: Iterable[int]) -> bool:
    """Whether a thread of the frozen processes is inside a signal handler, or may be."""
    for pid in pids:
        with contextlib.suppress(ProcessGone, OSError):  # it has ended
            if _has_frame(pid):
                return True
    return False


def _has_frame(pid: int) -> bool:
    masks = {tid: mask for tid in read_threads(pid) if (mask := int(status_field(tid, "SigBlk"), 16))}
    if not masks:
        return False
    mappings = read_layout(pid)
    with open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:
        for tid, mask in masks.items():
            if (state := read_syscall(tid)).is_running:  # it has only just been frozen
                return True
            top = state.stack_pointer
            end = next((one.end for one in mappings if one.start <= top < one.end), top)
            stack = os.pread(memory.fileno(), min(end - top, _SEARCHED_BYTES), top)
            if any(mask & ~int.from_bytes(before, "little") for before in _FRAME.findall(stack)):
                return True
    return False
