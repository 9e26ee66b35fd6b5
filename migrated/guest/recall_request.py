"""Builds the message by which a guest shim asks home for a recall."""

from __future__ import annotations

import os

from migrated.core.recall import Cause
from migrated.probe.maps import own_id, read_status
from migrated.probe.relatives import vforking_threads
from migrated.wire.recall_messages import RecallWanted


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
