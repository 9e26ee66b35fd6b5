"""Lets the proxy answer a FLUSH, which the kernel sends at every close(2) and waits for.

Home has three things to do for a FLUSH: report a failed write-behind write, release record locks, and ask a network
file system for its errors. If it exports no such file system, it says so once. The proxy can rule out the other two,
since it sees every write and every lock request.
"""

from __future__ import annotations

import os
from typing import Final

from migrated.mfs.protocol.empty_xattrs import NO_XATTRS
from migrated.mfs.protocol.fuse_structs import FLUSH_IN, RELEASE_IN, WRITE_IN
from migrated.mfs.protocol.fuse_wire import HEADER_BYTES

LOCAL_CLOSE: Final = NO_XATTRS << 7
"""Code of the message that closing a file at home reports no error. The proxy consumes it."""


class LocalClose:
    """The proxy's record of which closes concern home. The methods take whole requests."""

    def __init__(self) -> None:
        self.is_allowed = False
        self.has_locked = False
        """Whether any lock was ever requested. A restore requests those that the process brings along."""
        self._unconfirmed: set[int] = set()

    def acknowledged(self, write: memoryview) -> None:
        """Record a write-behind write, whose result the next close of that file must fetch."""
        self._unconfirmed.add(WRITE_IN.unpack(write, HEADER_BYTES).fh)

    def answers(self, flush: memoryview) -> bool:
        """Whether this FLUSH succeeds without any effect. Otherwise it must be sent to home."""
        handle = FLUSH_IN.unpack(flush, HEADER_BYTES).fh
        if handle in self._unconfirmed:
            self._unconfirmed.remove(handle)
            return False
        return self.is_allowed and not self.has_locked

    def may_wait(self, release: memoryview) -> bool:
        """Whether this RELEASE or RELEASEDIR can wait for the next request.

        One that may free a lock cannot. Nor can that of a written file, which is not executable while it is open.
        """
        flags = RELEASE_IN.unpack(release, HEADER_BYTES).flags
        return self.is_allowed and not self.has_locked and flags & os.O_ACCMODE == os.O_RDONLY
