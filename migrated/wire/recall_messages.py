"""What the two shims say about a process that may have to come home."""

from __future__ import annotations

from migrated.core.recall import Cause
from migrated.wire.messages import Message


class RecallWanted(Message, frozen=True, tag="RecallWanted"):  # type: ignore[misc]  # msgspec allows that
    """The guest: thread `tid` of process `pid`, both as home counts, waits in a call that may not be right away.

    `name`: of the file or command, for people only.  `inode`, `is_writable`: of a shared mapping.  With Cause.MAPPED
    the process has arrived with that mapping, and nobody waits.
    """

    is_effect = False
    cause: Cause
    pid: int
    tid: int = 0
    name: str = ""
    inode: int = 0
    is_writable: bool = False


class RecallDeclined(Message, tag="RecallDeclined"):
    """Home: the process stays where it is.  Its call fails with `error`, or runs if that is 0."""

    wanted: RecallWanted
    error: int
