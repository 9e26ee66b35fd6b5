"""The messages and the section of semaphores that stay at home.  Pure.

Answers are urgent: a move waits for the calls in progress, and so for them.  Waiting is harmless, so a worker keeps its
recovery point until it gets a lock or data.
"""

import enum
import errno
from typing import Annotated, Final

import msgspec

from migrated.wire.messages import Delivery, Message, Prepare, Section

RELAY_KIND: Final = "semaphore"
"""The kind of a RelaySpec without a descriptor.  It makes a host that does not know these messages refuse the move."""
MESSAGE_BYTES_MAX: Final = 12 << 20
"""The longest message of a queue that home transfers in one call.  It must fit into a frame of the link."""


class Operation(enum.IntEnum):
    """What a thread asks of a semaphore.  The values are those of forward.c."""

    POST = 0
    TRYWAIT = 1
    GETVALUE = 2
    LAST_TRY = 3
    """Like TRYWAIT, and ends the thread's WAIT: it has timed out, or was interrupted."""
    WAIT = 4


class SemaphoresAtHome(Section):
    """`semaphores`: by PID, the address and the number of each mapping that still needs a substitute.

    `guarded_pipes`: the relays of the pipes that other processes read too.  `serves_queues`: home knows QueueCall.
    """

    carriers = (Prepare,)
    semaphores: dict[int, dict[int, int]] = {}
    guarded_pipes: list[int] = []
    serves_queues: bool = False


class SemaphoreCall(Message, tag="SemaphoreCall"):
    """From the host: a thread, which has at most one call in progress, operates on a semaphore.

    `cpu_s`: the CPU time of the root on this host.
    """

    is_observable = True
    thread: int
    semaphore: int
    operation: Operation
    cpu_s: float | None = None

    @property
    def is_harmless(self) -> bool:
        return self.operation is Operation.WAIT


class SemaphoreResult(Message, tag="SemaphoreResult"):
    """From home: the value, or 0, or a negative errno.  After EAGAIN for WAIT or POST, a SemaphoreReady follows."""

    delivery = Delivery.URGENT
    is_observable = True
    thread: int
    result: int

    @property
    def is_harmless(self) -> bool:
        return self.result == -errno.EAGAIN


class SemaphoreWanted(Message, tag="SemaphoreWanted"):
    """From the host: a thread of a placed worker is about to map this semaphore.  It may just have made the file."""

    is_observable = True
    is_harmless = True
    thread: int
    inode: int
    path: bytes


class SemaphoreOpened(Message, tag="SemaphoreOpened"):
    """From home: the answer to SemaphoreWanted.  Without a number for the semaphore, the worker has to come home."""

    delivery = Delivery.URGENT
    is_harmless = True
    thread: int
    semaphore: int | None


class SemaphoreReady(Message, tag="SemaphoreReady"):
    """From home: the threads that wait at this semaphore are to repeat their calls."""

    delivery = Delivery.URGENT
    is_harmless = True
    semaphore: int


class PipeFilled(Message, tag="GuardedPipeFilled"):
    """From home: a guarded pipe has data.  Not repeated until the next PipeWanted, or an EMPTY queue."""

    is_observable = True
    delivery = Delivery.STREAM
    is_harmless = True
    relay: int


class PipeWanted(Message, tag="GuardedPipeWanted"):
    """From the host: read up to `count` bytes of a guarded pipe; if that is 0, copy its first bytes and leave them.

    `is_awaited`: a poll waits for the answer.  Other requests get no data during a move.
    `may_be_left`: a signal can end the read before the data has arrived.
    """

    is_harmless = True
    relay: int
    count: int
    is_awaited: bool = False
    may_be_left: bool = False


class PipeData(Message, tag="GuardedPipeData"):
    """From home: the answer to PipeWanted, at once and possibly empty."""

    delivery = Delivery.URGENT
    is_observable = True
    relay: int
    data: bytes

    @property
    def is_harmless(self) -> bool:
        return not self.data


class QueueOperation(enum.IntEnum):
    """What a thread asks of a queue.  The values here and in QueueOutcome are those of openmosix_queues.py."""

    GET = 16
    TRY_GET = 17
    PUT = 18


class QueueOutcome(enum.IntEnum):
    """How far home has got with a QueueCall."""

    UNSERVED = 0
    """Nothing has changed.  The thread must use the lock and the pipe by itself."""
    DONE = 1
    EMPTY = 2
    """Nothing has changed.  A PipeFilled follows when there is a message."""
    BEGUN = 3
    """The thread now holds the lock, and must transfer the rest of the message by itself."""


class QueueCall(Message, tag="QueueCall"):
    """From the host: under the semaphore `lock`, write `data` to a pipe, or read a message of at most `size_bytes`.

    `counter`: a semaphore to post for the message that is read.  `cpu_s`: as in SemaphoreCall.  `fd`, `mailbox`: as in
    QueueTransfer.
    """

    is_observable = True
    thread: int
    operation: QueueOperation
    lock: int
    relay: int
    counter: int | None
    size_bytes: Annotated[int, msgspec.Meta(le=MESSAGE_BYTES_MAX)]
    data: bytes
    cpu_s: float | None
    fd: Annotated[int, msgspec.Meta(ge=0, lt=1 << 31)] = 0
    mailbox: Annotated[int, msgspec.Meta(ge=0, lt=1 << 62)] = 0

    @property
    def is_harmless(self) -> bool:
        """Home logs the transfer, or voids the point."""
        return self.operation is not QueueOperation.TRY_GET


class QueueResult(Message, tag="QueueResult"):
    """From home: it has written `count` bytes, or has read them as `data`."""

    delivery = Delivery.URGENT
    is_observable = True
    is_harmless = True
    thread: int
    outcome: QueueOutcome
    count: Annotated[int, msgspec.Meta(ge=0)] = 0
    data: bytes = b""
