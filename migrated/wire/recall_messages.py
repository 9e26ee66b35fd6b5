"""The messages of a recall."""

from migrated.core.file_locks import LockTarget
from migrated.core.recall import Cause
from migrated.wire.messages import Message


class RecallWanted(Message, frozen=True, tag="RecallWanted"):  # type: ignore[misc]  # msgspec allows that
    """From the host: thread `tid` of process `pid` (home's IDs) is held in a system call that may not work on the host.

    `name`: the file or command, for display only.  `inode`, `is_writable`: describe a shared mapping.  With
    Cause.MAPPED the process arrived with that mapping, and no thread is held.

    `path`: the call looks up this path below /dev, /proc or /sys, or with `is_read` opens it.  Home may answer that.
    `lock`: for Cause.RECORD_LOCK.
    """

    is_effect = False
    cause: Cause
    pid: int
    tid: int = 0
    name: str = ""
    inode: int = 0
    is_writable: bool = False
    path: bytes = b""
    is_read: bool = False
    lock: LockTarget | None = None


class RecallDeclined(Message, tag="RecallDeclined"):
    """From home: the process stays where it is.  Its call fails with `error`, or runs if that is 0.

    `mode`, `content`: home's file, if `wanted` has a path and the host is to serve it.
    """

    wanted: RecallWanted
    error: int
    mode: int = 0
    content: bytes = b""


class AwaitRecall(Message, tag="AwaitRecall"):
    """From home, repeatedly and ahead of earlier messages: keep the tree frozen, or stop doing so."""

    is_on: bool


class FreezePending(Message, tag="FreezePending"):
    """From the host, repeatedly: a thread that is blocked in the kernel delays the freeze, and will run no further."""

    is_effect = False
