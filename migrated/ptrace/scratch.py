"""Temporary memory in a traced process for the arguments and results of injected system calls."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator

from migrated.core.syscall_rules import SCRATCH_MARK
from migrated.core.x86 import PAGE_BYTES, Call
from migrated.ptrace.tracee import Tracee

_READ_WRITE = 3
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
