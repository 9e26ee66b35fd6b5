"""Writes to protected pages that must wait until the tracer can make them.  See ptrace/protected_pages.py."""

import errno
from collections import deque

from migrated.core.page_runs import union, without
from migrated.memory.pages import extents
from migrated.probe.maps import read_layout
from migrated.ptrace.protected_pages import write_protected


class DeferredWrites:
    """The writes to one tree that the kernel has refused.  The tree must not run before `complete`."""

    def __init__(self) -> None:
        self._writes: deque[tuple[int, int, bytes]] = deque()

    def add(self, pid: int, address: int, data: bytes) -> None:
        """Keep a write.  Several threads may call this."""
        self._writes.append((pid, address, data))

    def check(self) -> None:
        """Raise OSError for a write outside private memory, which a tracer cannot make either.  Raises ProcessGone."""
        for pid in {pid for pid, _, _ in self._writes}:
            private = union(extents(one for one in read_layout(pid) if not (one.is_shared or one.is_special)))
            runs = union((address, len(data)) for target, address, data in self._writes if target == pid)
            if outside := without(runs, private):
                raise OSError(errno.EIO, f"process {pid} has no private memory at {outside[0][0]:#x}")

    def complete(self) -> None:
        """Make the writes in order, and free each at once.  Call this in the tracing thread.  Raises OSError."""
        while self._writes:
            write_protected(*self._writes.popleft())
