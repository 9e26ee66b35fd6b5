"""Keeps a placed job away for two shared mappings of files that compilers make.  Any other causes a recall.

LLVM's linker, which is rustc's default, maps its output.  If the file system cannot do that, it writes the same bytes
from memory, which also takes fewer requests.  Source: createOnDiskBuffer in llvm/lib/Support/FileOutputBuffer.cpp.

g++ maps compiled modules, and needs no page of them to be shared.  It writes one under a temporary name, and renames it
when it is complete; after that the file is only read, or replaced.  Source: gcc/cp/module.cc.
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
_CXX, _MODULE, _NEW_MODULE = "cc1plus", ".gcm", ".gcm~"


class PlacedMappings(GuestSide):
    syscalls = (Call.MMAP,)

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if call.integer(3) & mmap.MAP_ANONYMOUS:
            return False
        try:
            program = os.path.basename(os.readlink(f"/proc/{call.tid}/exe"))
            name = os.readlink(f"/proc/{call.tid}/fd/{call.integer(4)}")
        except OSError:  # it has ended, or the descriptor is bad
            return False
        writes = call.integer(2) & mmap.PROT_WRITE
        if program in _LINKERS and writes:
            answer(listener, call, errno.ENODEV)
        elif program == _CXX and name.endswith(_NEW_MODULE if writes else _MODULE):
            answer(listener, call, None)
        else:
            return False
        return True
