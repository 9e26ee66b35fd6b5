"""Opening a file on a standing connection: whether its cached pages are still valid, and open leases.

The host's kernel drops a file's pages when it sees another size or mtime. That misses a change after which both were
restored, so the server compares the ctime at each open. `now` is in monotonic seconds.
"""

from __future__ import annotations

import os
import time
from typing import Final

from migrated.linux import fs_syscalls
from migrated.mfs.protocol.inode import Inode
from migrated.mfs.protocol.open_leases import is_leasable
from migrated.mfs.server.attr_leases import SETTLED_NS
from migrated.mfs.server.standing.leases import StandingLeases

MAX_OPEN_FILES: Final = 2048
"""No open lease is granted while the server has this many files open."""
OPENS_AHEAD: Final = 64
"""After so many files have been opened at their lookup, the guest must ask for an open again for that to continue."""
_ATIME_KEPT_NS: Final = 23 * 3600 * 10**9
"""With relatime, a read sets an access time that is a day old."""


class StandingOpens:
    """Decides about the opens of one connection. `leases` checks the files that have an open lease."""

    def __init__(self, leases: StandingLeases) -> None:
        self._leases = leases
        self._began_ns = time.time_ns()
        self._opens_ahead = 0
        self.may_lease = True
        """False if the undo logs would not learn of the opens under a lease."""

    def expect_more_reads(self) -> None:
        """The guest has opened an unchanging file for reading."""
        self._opens_ahead = OPENS_AHEAD

    def expects_read(self, directory: Inode, status: os.stat_result) -> bool:
        """Whether to read a file that has only been looked up so far. That never changes its access time.

        A file that a job of this connection may have changed is left out: its undo log must learn who opens it.
        """
        if not self._opens_ahead or status.st_ctime_ns >= self._began_ns - SETTLED_NS:
            return False
        flags = os.fstatvfs(directory.fd).f_flag
        was_read = status.st_atime_ns > max(status.st_mtime_ns, status.st_ctime_ns, time.time_ns() - _ATIME_KEPT_NS)
        keeps_atime = bool(flags & (os.ST_NOATIME | os.ST_RDONLY) or (flags & os.ST_RELATIME and was_read))
        if is_expected := keeps_atime and status.st_dev == directory.key[0]:
            self._opens_ahead -= 1
        return is_expected

    def keeps_pages(self, node: Inode, status: os.stat_result, now: float) -> bool:
        """Record an open of the file, and return whether the host's kernel may keep the pages that it has."""
        return node.keeps_pages(status, now, shows_changes=self._leases.shows_changes(status))

    def grants_lease(self, fd: int, node: Inode, status: os.stat_result, flags: int, open_files: int) -> bool:
        """Whether the file, just opened as `fd`, gets an open lease.

        One on a network file system does not: an open checks it for changes, and an open file cannot be deleted there.
        Nor does a program on a noexec mount, since only the server can refuse to execute it.
        """
        return (
            self.may_lease
            and is_leasable(flags)
            and open_files < MAX_OPEN_FILES
            and fs_syscalls.file_system_type(fd) in fs_syscalls.LOCAL_FILE_SYSTEMS
            and not (status.st_mode & 0o111 and os.fstatvfs(fd).f_flag & os.ST_NOEXEC)
            and self._leases.record_open(node, status)
        )
