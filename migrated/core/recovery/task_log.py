"""The tasks that a pool's worker has taken since its recovery point, and the results that it has delivered.  Pure.

A recovered worker gets this log in its memory.  It takes the same tasks from there, and compares its results with the
logged ones instead of delivering them again; see moscmd/wide_tools/python/openmosix_queues.py.  A job keeps that module
across upgrades, so the layouts here never change.
"""

import struct
from typing import Final, NamedTuple

from migrated.core.recovery.terms import UNPROTECTED_S

MAILBOX: Final = struct.Struct("=2Q")
"""In the worker's memory: MAILBOX_MARK, and the address of the latest log or 0."""
MAILBOX_MARK: Final = 0x6F4D_5461_736B_4C67
_HEAD: Final = struct.Struct("=4Q")
"""The address of the previous log or 0, the size of the entries, the worker's PID, and whether results may differ."""
_ENTRY: Final = struct.Struct("=3I")
"""Whether it is a result, the queue's descriptor, and the length of the message that follows."""
_BYTES_MAX: Final = 16 << 20
_LONG_TASK_S: Final = 1.0


class QueueTransfer(NamedTuple):
    """A whole message, without its length.  `mailbox`: 0 if the process could not repeat the transfer."""

    mailbox: int
    is_result: bool
    fd: int
    message: bytes


class TaskLog:
    """A worker's tasks and results since its recovery point.  Times are seconds on one clock of home."""

    def __init__(self) -> None:
        self.mailbox = 0
        """The worker's, if it is known to have existed at the point."""
        self._last_mailbox = 0
        self._entries = bytearray()
        self._first_s = self._last_s = 0.0

    def __bool__(self) -> bool:
        return bool(self._entries)

    def begin(self) -> None:
        """There is a new point, or none."""
        self.mailbox, self._entries = self._last_mailbox, bytearray()

    def add(self, transfer: QueueTransfer, now_s: float) -> bool:
        """Returns False if a recovery from the point could not repeat the transfer."""
        self._last_mailbox = transfer.mailbox
        if not transfer.mailbox or transfer.mailbox != self.mailbox or len(self._entries) > _BYTES_MAX:
            return False
        self._first_s, self._last_s = self._first_s if self._entries else now_s, now_s
        self._entries += _ENTRY.pack(transfer.is_result, transfer.fd, len(transfer.message)) + transfer.message
        return True

    def wants_point(self, now_s: float, cost_s: float) -> bool:
        """A repeated task may give another result.  So a long task gets a point of its own, and a log stays short."""
        is_long = now_s - self._first_s >= UNPROTECTED_S or len(self._entries) > _BYTES_MAX // 2
        return bool(self) and (is_long or now_s - self._last_s >= max(cost_s, _LONG_TASK_S))

    def encode(self, previous: int, pid: int, *, may_differ: bool) -> bytes:
        """The log as the worker reads it."""
        return _HEAD.pack(previous, len(self._entries), pid, may_differ) + self._entries
