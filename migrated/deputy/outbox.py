"""The signal that a deputy has read from its signalfd, and not yet sent to its shim: `struct outbox` of blob.c.

A deputy holds one for a moment whenever it forwards, and for as long as its channel is full.
"""

import os
import struct
from typing import Final

from migrated.core.x86 import PAGE_BYTES

_OUTBOX: Final = struct.Struct("=128s72xI")  # the signalfd_siginfo, and the number of bytes sent
OUTBOX_OFFSET: Final = PAGE_BYTES - 256
"""Its place in the deputy's stack page, above the stack."""


def take_unsent(pid: int, stack: int) -> bytes:
    """Empty the outbox of a deputy that ptrace has stopped, and return the signalfd_siginfo of its unsent signal.

    All zeros if there is none.  `stack`: the address of its stack page.  Raises OSError.
    """
    with open(f"/proc/{pid}/mem", "r+b", buffering=0) as memory:
        info, sent = _OUTBOX.unpack(os.pread(memory.fileno(), _OUTBOX.size, stack + OUTBOX_OFFSET))
        os.pwrite(memory.fileno(), bytes(len(info)), stack + OUTBOX_OFFSET)
    return bytes(len(info) if sent else info)
