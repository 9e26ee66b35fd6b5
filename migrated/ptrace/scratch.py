"""Temporary memory in a traced process for the arguments and results of injected system calls."""

import contextlib
import os
import socket
import struct
from collections.abc import Iterator

from migrated.core.syscall_rules import SCRATCH_MARK
from migrated.core.x86 import PAGE_BYTES, Call
from migrated.ptrace.tracee import Tracee

_READ_WRITE, _CONTROL_BYTES = 3, 24
_SHARED_ANONYMOUS = 0x21
"""Private memory would count against RLIMIT_DATA, which may be used up."""


@contextlib.contextmanager
def scratch_in(tracee: Tracee, size_bytes: int = PAGE_BYTES) -> Iterator[int]:
    """Map scratch memory in a prepared tracee, yield its address, and unmap it. Raises OSError, ProcessGone."""
    address = tracee.call(Call.MMAP, 0, size_bytes, _READ_WRITE, _SHARED_ANONYMOUS, SCRATCH_MARK, 0)
    try:
        yield address
    finally:
        tracee.call(Call.MUNMAP, address, size_bytes)


def call_with_path(tracee: Tracee, scratch: int, number: Call, path: str, *arguments: int) -> int:
    """Inject a call whose first argument is `path`.  Raises OSError, ProcessGone.

    `scratch`: half a page for the path.  A longer one gets a mapping of its own.
    """
    raw = os.fsencode(path) + b"\0"
    with scratch_in(tracee, len(raw)) if len(raw) > PAGE_BYTES // 2 else contextlib.nullcontext(scratch) as address:
        tracee.write(address, raw)
        return tracee.call(number, address, *arguments)


def receive_descriptor(tracee: Tracee, sock: int, scratch: int) -> int:
    """Have the tracee receive the descriptor that waits in its socket `sock`, and return its number there.

    Any data before it is dropped.  Raises OSError, ProcessGone.
    """
    control = scratch + 128
    # struct msghdr, its one struct iovec at 64, a byte at 96, the control message with the descriptor at 128
    header = struct.pack("7Q8x2Q", 0, 0, scratch + 64, 1, control, _CONTROL_BYTES, 0, scratch + 96, 1)
    while True:
        tracee.write(scratch, header.ljust(128 + _CONTROL_BYTES, b"\0"))
        tracee.call(Call.RECVMSG, sock, scratch, socket.MSG_DONTWAIT | socket.MSG_CMSG_CLOEXEC)
        length, number = struct.unpack("Q8xi", tracee.read(control, 20))
        if length:
            return int(number)
