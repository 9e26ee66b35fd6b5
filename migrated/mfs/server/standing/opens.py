"""Opening a file on a standing connection: whether its cached pages are still valid, and open leases.

The host's kernel drops a file's pages when it sees another size or mtime. That misses a change after which both were
restored, so the server compares the ctime at each open. `now` is in monotonic seconds.
"""

import os
from typing import Final

from migrated.linux.disks.file_systems import file_system_of
from migrated.mfs.protocol.inode import Inode
from migrated.mfs.protocol.open_leases import is_leasable, is_likely_locked
from migrated.mfs.protocol.programs_32_bit import is_32_bit_program
from migrated.mfs.server.standing.leases import StandingLeases

MAX_OPEN_FILES: Final = 2048
"""No open lease is granted while the server has this many files open."""


class StandingOpens:
    """Decides about the opens of one connection. `leases` checks the files that have an open lease."""

    def __init__(self, leases: StandingLeases) -> None:
        self._leases = leases

    def keeps_pages(self, node: Inode, status: os.stat_result, now: float) -> bool:
        """Record an open of the file, and return whether the host's kernel may keep the pages that it has."""
        return node.keeps_pages(status, now, shows_changes=self._leases.shows_changes(status))

    def grants_lease(self, fd: int, node: Inode, status: os.stat_result, flags: int, open_files: int) -> bool:
        """Whether the file, just opened as `fd`, gets an open lease.

        One on a network file system does not: an open checks it for changes, and an open file cannot be deleted there.
        Nor does a program that is 32-bit or on a noexec mount, since only the server can refuse to execute it.
        """
        return (
            is_leasable(flags)
            and not is_likely_locked(status.st_size)
            and open_files < MAX_OPEN_FILES
            and file_system_of(fd).is_watched
            and not (status.st_mode & 0o111 and os.fstatvfs(fd).f_flag & os.ST_NOEXEC)
            and not is_32_bit_program(fd, status)
            and self._leases.record_open(node, status)
        )
