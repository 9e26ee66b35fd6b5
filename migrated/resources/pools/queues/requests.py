"""A thread's request for a whole `get` or `put` of a queue, as it lies in that thread's memory on the host.

moscmd/wide_tools/python/openmosix_queues.py makes the request, by getsid(SEMAPHORE_PID, operation, lock, request,
mailbox).  A job keeps that module across upgrades, so the layout never changes.
"""

import contextlib
import errno
import os
import struct
from typing import Final

from migrated.core.recovery.task_log import MAILBOX, MAILBOX_MARK
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.resources.pools.messages import MESSAGE_BYTES_MAX, QueueResult

_ASKED: Final = struct.Struct("=4Q")
"""The pipe's descriptor, the address of the counting semaphore or 0, and the address and size of the buffer."""
_ANSWERED: Final = struct.Struct("=2Q")
"""What follows: the outcome, and the number of bytes read or written."""


class QueueRequest:
    """The request of `call`.  `memory`: a descriptor of the thread's /proc/TID/mem.  The methods raise OSError.

    `pipe`: the target of the descriptor's link in /proc.  `counter`: an address, or 0.
    """

    def __init__(self, call: InterceptedCall, memory: int) -> None:
        self._memory, self._address = memory, call.words[3]
        self._mailbox = call.words[4]
        self.fd, self.counter, self._buffer, self.size_bytes = _ASKED.unpack(self._read(self._address, _ASKED.size))
        if self.size_bytes > MESSAGE_BYTES_MAX or self._buffer >> 62:
            raise OSError(errno.EINVAL, "the buffer of a queue's request is invalid")
        self.pipe = os.readlink(f"/proc/{call.tid}/fd/{self.fd}")

    def message(self) -> bytes:
        """What the thread wants to put."""
        return self._read(self._buffer, self.size_bytes)

    def mailbox(self) -> int:
        """The address at which the process looks for a `TaskLog`; 0 if it does not."""
        with contextlib.suppress(OSError):
            if MAILBOX.unpack(self._read(self._mailbox, MAILBOX.size))[0] == MAILBOX_MARK:
                return self._mailbox
        return 0

    def complete(self, result: QueueResult) -> None:
        """Give the thread home's answer."""
        self._write(self._buffer, result.data[: self.size_bytes])
        self._write(self._address + _ASKED.size, _ANSWERED.pack(result.outcome, result.count))

    def _read(self, address: int, size_bytes: int) -> bytes:
        data = b"" if address >> 62 else os.pread(self._memory, size_bytes, address)
        if len(data) < size_bytes:
            raise OSError(errno.EFAULT, "a queue's request cannot be read")
        return data

    def _write(self, address: int, data: bytes) -> None:
        if data and os.pwrite(self._memory, data, address) < len(data):
            raise OSError(errno.EFAULT, "the answer to a queue's request cannot be written")
