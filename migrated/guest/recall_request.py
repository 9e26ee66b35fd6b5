"""Builds the message by which a guest shim asks home for a recall."""

from __future__ import annotations

import os

from migrated.core.recall import Cause
from migrated.probe.maps import own_id, read_status
from migrated.wire.recall_messages import RecallWanted


def recall_request(
    tid: int, cause: Cause, name: str = "", inode: int = 0, *, is_writable: bool = False
) -> RecallWanted:
    """The request for the thread `tid` of this machine.  Raises ProcessGone."""
    status = read_status(tid)
    text = os.fsencode(name).decode(errors="replace")
    return RecallWanted(cause, own_id(status, "NStgid"), own_id(status, "NSpid"), text, inode, is_writable)
