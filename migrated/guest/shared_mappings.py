"""Finds the files of home that a guest has mapped shared, or is about to.  Accesses its file system, so may block."""

import os
import stat

from migrated.core.recall import Cause
from migrated.guest.recall_request import recall_request
from migrated.linux.cached_stat import stat_cached
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.probe.fds import open_flags
from migrated.probe.file_users import is_below_mfs, is_installed
from migrated.probe.paths import read_path
from migrated.wire.recall_messages import RecallWanted


def new_mapping(call: InterceptedCall) -> RecallWanted | None:
    """The request for an mmap(2) of a file with MAP_SHARED; None if it may run here.  Raises OSError, ProcessGone."""
    fd = call.integer(4)
    is_writable = open_flags(call.tid, fd) & os.O_ACCMODE == os.O_RDWR  # mprotect(2) may follow
    return _mapping(call.tid, Cause.MAPPING, f"/proc/{call.tid}/fd/{fd}", is_writable=is_writable)


def _mapping(tid: int, cause: Cause, link: str, *, is_writable: bool) -> RecallWanted | None:
    status, name = stat_cached(link), read_path(link)
    if not stat.S_ISREG(status.st_mode) or (not is_writable and is_installed(name, status)):
        return None
    if status.st_dev == stat_cached(f"/proc/{tid}/root").st_dev:
        return recall_request(tid, cause, name, status.st_ino, is_writable=is_writable)
    # Without an inode, home cannot allow the mapping.  Its users at home have another cache of /mfs than this node.
    return recall_request(tid, cause, name, is_writable=is_writable) if is_below_mfs(tid, status.st_dev) else None
