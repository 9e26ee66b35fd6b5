"""Builds the message by which a guest shim asks home for a recall."""

import contextlib
import os
from typing import Final

from migrated.core.recall import Cause
from migrated.core.x86 import Call
from migrated.linux.procfs import read_path_argument
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.probe.maps import own_id, read_status
from migrated.probe.relatives import vforking_threads
from migrated.wire.recall_messages import RecallWanted

_MAP_ANONYMOUS, _PATH_CHARACTERS = 0x20, 150
_CREAT, _CHMOD, _FCHMOD, _FCHMODAT = 85, 90, 91, 268
_DESCRIPTOR_ARGUMENT: Final[dict[int, int]] = {Call.FLOCK: 0, Call.FCNTL: 0, _FCHMOD: 0}
_PATH_ARGUMENT: Final[dict[int, int]] = {Call.EXECVE: 0, _CREAT: 0, _CHMOD: 0, _FCHMODAT: 1}


def with_file(action: str, call: InterceptedCall) -> str:
    """What a call is about to do, and to which file, if it has one that `action` does not name yet."""
    path = ""
    with contextlib.suppress(OSError, ValueError, OverflowError):  # a bad argument, or no file
        if call.number in _DESCRIPTOR_ARGUMENT:
            path = os.readlink(f"/proc/{call.tid}/fd/{call.integer(_DESCRIPTOR_ARGUMENT[call.number])}")
        elif call.number == Call.MMAP and not call.words[3] & _MAP_ANONYMOUS:
            path = os.readlink(f"/proc/{call.tid}/fd/{call.integer(4)}")
        elif call.number in _PATH_ARGUMENT:
            path = os.fsdecode(read_path_argument(call.tid, call.words[_PATH_ARGUMENT[call.number]]))
    if len(path) > _PATH_CHARACTERS:
        path = f"...{path[-_PATH_CHARACTERS:]}"
    return f"{action} ({path})" if path and action and "/" not in action else action


def recall_request(
    tid: int, cause: Cause, name: str = "", inode: int = 0, *, is_writable: bool = False
) -> RecallWanted:
    """The request for the thread `tid` of this machine.  Raises ProcessGone.

    A child of vfork(2) asks in the name of its parent, since each attempt to move them gives the child another PID.
    """
    status = read_status(tid)
    for parent, child in vforking_threads(int(status["PPid"])).items():
        if child == tid:
            status = read_status(parent)
    text = os.fsencode(name).decode(errors="replace")
    return RecallWanted(cause, own_id(status, "NStgid"), own_id(status, "NSpid"), text, inode, is_writable)
