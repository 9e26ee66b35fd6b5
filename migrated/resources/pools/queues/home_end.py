"""Queues in the home shim: takes a queue's lock, reads or writes one message, and releases the lock.

A message is a length of four bytes, big-endian, and so many bytes.  The thread that has asked can neither handle a
signal nor move meanwhile, so every wait here is short.  If a message is not complete in time, the thread gets the lock
and transfers the rest by itself.

A transfer that needs no wait is logged for a recovery.  Any other voids the recovery point.
"""

import asyncio
import contextlib
import os
from collections.abc import Mapping
from typing import Final

from migrated.core.reasons.losing import WhyLost
from migrated.core.recovery.task_log import QueueTransfer
from migrated.linux.poll import readable, until_readable, until_writable
from migrated.relay.reopen import read_nonblocking
from migrated.resources.interface.home import Home, Session
from migrated.resources.pools.messages import QueueCall, QueueOperation, QueueOutcome, QueueResult
from migrated.resources.pools.queues.guarded_pipes import GuardedSource
from migrated.resources.pools.semaphores.semaphore import Semaphore

_LENGTH_BYTES: Final = 4
_READ_BYTES: Final = 64 << 10
_LOGGED_BYTES_MAX: Final = 64 << 10
_EMPTY_S: Final = 0.02
"""How long a `get` waits here for a message.  After that its thread sleeps on the host."""
_TRANSFER_S: Final = 1.0
"""How long a `put` waits for its turn, and how long a message may take."""


class _Transfer:
    """What one call means for the recovery point.  No recovery can begin between two steps that have no wait."""

    def __init__(self, call: QueueCall, home: Home, session: Session) -> None:
        self._call, self._home, self._session = call, home, session
        self._is_result = call.operation is QueueOperation.PUT

    @property
    def may_begin(self) -> bool:
        """Whether a transfer may start: the link is open.  Otherwise the body is given up, and may be recovered."""
        return not self._session.link.is_closed

    def void_point(self) -> None:
        """Call this before a wait within a message."""
        self._home.void_point(WhyLost.VOID_OUTPUT() if self._is_result else WhyLost.VOID_INPUT())

    def end(self, data: bytearray | memoryview, *, is_whole: bool) -> None:
        """`data` has been read or written."""
        if is_whole and len(data) <= _LOGGED_BYTES_MAX:
            call = self._call
            self._home.worker.log_transfer(
                QueueTransfer(call.mailbox, self._is_result, call.fd, bytes(data[_LENGTH_BYTES:]))
            )
        elif data:
            self.void_point()


async def perform(
    call: QueueCall, home: Home, session: Session, semaphores: Mapping[int, Semaphore], *, is_idle: bool
) -> QueueResult:
    """Carry out a call.  If that is cancelled within a message, the lock stays taken, as by a killed process.

    `is_idle`: the job's last call found its queue empty.  Such a job asks again after each recovery point.  Its call
    does not wait here, where it could take a task after the host has been lost.
    """
    relay, lock = home.relays.find(call.relay), semaphores.get(call.lock)
    is_valid = call.counter is None or call.counter in semaphores
    if not is_valid or lock is None or relay is None or relay.descriptor.kind != "pipe" or relay.packets:
        return QueueResult(call.thread, QueueOutcome.UNSERVED)

    transfer = _Transfer(call, home, session)
    if call.operation is QueueOperation.PUT:
        # What the task has printed comes before its result.
        if await home.relays.written(_TRANSFER_S) and relay.sink is not None and relay.sink.fd >= 0:
            with open(os.dup(relay.sink.fd), "wb", buffering=0) as pipe:
                return await _put(call, lock, pipe.fileno(), transfer)
    elif isinstance(source := relay.source, GuardedSource) and not source.ended:
        with open(os.dup(source.fd), "rb", buffering=0) as pipe:
            if is_idle and not readable([pipe.fileno()], 0):
                result = QueueResult(call.thread, QueueOutcome.EMPTY)
            else:
                result = await _get(call, lock, pipe.fileno(), transfer)
        if result.outcome is QueueOutcome.DONE and call.counter is not None:
            semaphores[call.counter].post()
        return result
    return QueueResult(call.thread, QueueOutcome.UNSERVED)


async def announce_message(source: GuardedSource, lock: Semaphore) -> None:
    """After a `get` without a message: tell the host when its thread should ask again.

    If the pipe has data, another process holds the lock.  Asking again at once would keep both shims busy, and many
    such shims would take the CPU from that process.
    """
    if source.fd >= 0 and readable([source.fd], 0):
        await lock.acquire()
        lock.post()
    source.announce_input()


async def _get(call: QueueCall, lock: Semaphore, fd: int, transfer: _Transfer) -> QueueResult:
    try:
        async with asyncio.timeout(_EMPTY_S if call.operation is QueueOperation.GET else 0):
            await _lock_when_readable(lock, fd)
    except TimeoutError:
        return QueueResult(call.thread, QueueOutcome.EMPTY)
    data, is_whole = bytearray(), False
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(_TRANSFER_S):
            if transfer.may_begin and await _read_up_to(_LENGTH_BYTES, fd, data, transfer):
                size_bytes = _LENGTH_BYTES + int.from_bytes(data, "big")
                is_whole = size_bytes <= call.size_bytes and await _read_up_to(size_bytes, fd, data, transfer)
    transfer.end(data, is_whole=is_whole)
    return QueueResult(call.thread, _conclude(lock, len(data), is_whole=is_whole), len(data), bytes(data))


async def _lock_when_readable(lock: Semaphore, fd: int) -> None:
    """Does not hold the lock while it waits."""
    while True:
        if not readable([fd], 0):
            await until_readable(fd)
        await lock.acquire()
        if readable([fd], 0):
            return
        lock.post()


async def _read_up_to(size_bytes: int, fd: int, data: bytearray, transfer: _Transfer) -> bool:
    """Extend `data` to this size.  Returns False at end of file."""
    while len(data) < size_bytes:
        try:
            if not (part := read_nonblocking(fd, min(size_bytes - len(data), _READ_BYTES))):
                return False
            data += part
        except BlockingIOError:
            transfer.void_point()
            await until_readable(fd)
    return True


async def _put(call: QueueCall, lock: Semaphore, fd: int, transfer: _Transfer) -> QueueResult:
    try:
        async with asyncio.timeout(_TRANSFER_S):
            await lock.acquire()
    except TimeoutError:
        return QueueResult(call.thread, QueueOutcome.UNSERVED)
    data, count = memoryview(call.data), 0
    with contextlib.suppress(TimeoutError, BrokenPipeError):  # the thread's own write then waits, or fails
        async with asyncio.timeout(_TRANSFER_S):
            while count < len(data) and (count or transfer.may_begin):
                try:
                    count += os.write(fd, data[count:])
                except BlockingIOError:
                    transfer.void_point()
                    await until_writable(fd)
    transfer.end(data[:count], is_whole=count == len(data))
    return QueueResult(call.thread, _conclude(lock, count, is_whole=count == len(data)), count)


def _conclude(lock: Semaphore, count: int, *, is_whole: bool) -> QueueOutcome:
    """Release the lock, unless only a part of a message has been transferred."""
    if count and not is_whole:
        return QueueOutcome.BEGUN
    lock.post()
    return QueueOutcome.DONE if is_whole else QueueOutcome.UNSERVED
