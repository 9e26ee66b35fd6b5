"""Finds what a process has asked of its kernel that would not hold on another node.  Only reads."""

import contextlib
import fcntl
import os

from migrated.core.reasons.staying import Why
from migrated.linux.procfs import fdinfo_field
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.fds import Descriptor
from migrated.probe.maps import has_waiting_timer, read_timers
from migrated.probe.relatives import is_exiting
from migrated.probe.status import ProcessStatus, limits_cpu_time, read_profile, read_rlimits, state_of
from omprotocol.reason import NO_REASON, Reason


def uncarried_reason(facts: ProcessStatus, descriptors: list[Descriptor]) -> Reason:
    """Why the process must not leave home; empty if there is no such reason, or it has ended."""
    pid = facts.pid
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has ended, or closed a descriptor
        if limits_cpu_time(read_rlimits(pid)):
            return Why.CPU_LIMIT()
        if any(int(timer["ClockID"]) < 0 for timer in read_timers(pid)):
            return Why.CPU_TIMER()
        if has_waiting_timer(pid):
            return Why.TIMER_PENDING()
        if all(facts.uids) and _is_closed(pid):
            return Why.NOT_DUMPABLE()
        if read_profile(pid).dispatches_calls:
            return Why.USER_DISPATCH()
        for entry in (one for one in descriptors if one.kind == "directory" and not one.flags & os.O_PATH):
            if fdinfo_field(pid, entry.fd, "lock"):  # its deputy would keep it when the body has closed the directory
                return Why.LOCKED_DIRECTORY(path=entry.target)
            if _has_owner(pid, entry.fd):
                return Why.NOTIFIED_DIRECTORY(path=entry.target)
    return NO_REASON


def _is_closed(pid: int) -> bool:
    """The files of a process belong to root if it is not dumpable, but also once it has released its memory."""
    return os.stat(f"/proc/{pid}/mem").st_uid == 0 and not is_exiting(pid) and state_of(pid) not in "ZX"


def _has_owner(pid: int, fd: int) -> bool:
    """Whether a process gets signals about the open file, which is the only visible sign of F_NOTIFY."""
    try:
        copy = copy_descriptor(pid, fd)
    except OSError:  # it has been closed; or the caller is not root, and so moves nothing
        return False
    try:
        return bool(fcntl.fcntl(copy, fcntl.F_GETOWN))
    except OSError:  # the number now belongs to a descriptor with O_PATH
        return False
    finally:
        os.close(copy)
