"""Keeps a placed job away when LLVM's linker maps its output.  Any other shared mapping of a file causes a recall.

That linker is rustc's default.  If the file system cannot map the output, it writes the same bytes from memory, which
also takes fewer requests.  Source: createOnDiskBuffer in llvm/lib/Support/FileOutputBuffer.cpp.
"""

from __future__ import annotations

import errno
import mmap
import os
from typing import Final

from migrated.core.x86 import Call
from migrated.linux.seccomp_notify import InterceptedCall, answer
from migrated.resources.interface.guest_side import GuestSide

_LINKERS: Final = frozenset({"lld", "ld.lld", "rust-lld"})


class PlacedMappings(GuestSide):
    syscalls = (Call.MMAP,)

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if call.integer(3) & mmap.MAP_ANONYMOUS or not call.integer(2) & mmap.PROT_WRITE:
            return False
        try:
            program = os.path.basename(os.readlink(f"/proc/{call.tid}/exe"))
        except OSError:  # it has ended
            return False
        if program in _LINKERS:
            answer(listener, call, errno.ENODEV)
        return program in _LINKERS
