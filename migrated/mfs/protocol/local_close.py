"""Lets the proxy answer a FLUSH, which the kernel sends at every close(2) and waits for.

Home has three things to do for a FLUSH: report a failed write-behind write, release record locks, and ask a network
file system for its errors. If it exports no such file system, it says so once. The proxy can rule out the other two,
since it sees every write and every lock request.
"""

import os
from typing import Final

from migrated.mfs.protocol.fuse_structs import FLUSH_IN, HEADER, RELEASE_IN, WRITE_IN
from migrated.mfs.protocol.fuse_wire import HEADER_BYTES

LOCKED_NODES_MAX: Final = 1 << 16
"""Once locks have been requested on this many files, every file counts as locked."""


class LocalClose:
    """The proxy's record of which closes concern home. The methods take whole requests."""

    def __init__(self) -> None:
        self.is_allowed = False
        self.has_locked = False
        """Whether any lock was ever requested. A restore requests those that the process brings along."""
        self._locked: set[int] = set()
        """The nodes on which one was."""
        self._unconfirmed: set[int] = set()

    def locks(self, node_id: int) -> None:
        """Record a request for a lock on this node."""
        self.has_locked = True
        if len(self._locked) < LOCKED_NODES_MAX:
            self._locked.add(node_id)

    def acknowledged(self, write: memoryview) -> None:
        """Record a write-behind write, whose result the next close of that file must fetch."""
        self._unconfirmed.add(WRITE_IN.unpack(write, HEADER_BYTES).fh)

    def answers(self, flush: memoryview) -> bool:
        """Whether this FLUSH succeeds without any effect. Otherwise it must be sent to home."""
        handle = FLUSH_IN.unpack(flush, HEADER_BYTES).fh
        if handle in self._unconfirmed:
            self._unconfirmed.remove(handle)
            return False
        return self.is_allowed and not self.may_be_locked(flush)

    def is_noticed(self, release: memoryview) -> bool:
        """Whether other processes can notice this RELEASE: it may free a lock, or make a written file executable."""
        flags = RELEASE_IN.unpack(release, HEADER_BYTES).flags
        return self.may_be_locked(release) or flags & os.O_ACCMODE != os.O_RDONLY

    def may_wait(self, release: memoryview) -> bool:
        """Whether this RELEASE or RELEASEDIR can wait for the next request."""
        return self.is_allowed and not self.is_noticed(release)

    def may_be_locked(self, request: memoryview) -> bool:
        """Whether a lock was ever requested on the file of this request."""
        if not self.has_locked:
            return False
        return len(self._locked) >= LOCKED_NODES_MAX or HEADER.unpack(request).nodeid in self._locked
