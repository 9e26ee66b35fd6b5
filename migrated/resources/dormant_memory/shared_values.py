"""Shared values: reads and writes of dormant memory that home performs for a guest.

moscmd/wide_tools/python/openmosix_values.py asks by getsid(SEMAPHORE_PID, operation, address, buffer, size).  A job
keeps that module across upgrades, so the call never changes.  If it fails, the process uses the memory directly.

The thread stays in the call until home has answered, and no move or recovery point begins meanwhile.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
from functools import partial
from typing import Final

from migrated.linux.clock import cpu_time_ns
from migrated.linux.seccomp_notify import GETSID, SEMAPHORE_PID, InterceptedCall, answer, still_waits
from migrated.relay.pending_syscalls import PendingSyscalls
from migrated.resources.dormant_memory.messages import VALUE_BYTES_MAX, ValueAccess, ValueAnswer
from migrated.resources.dormant_memory.placeholders import DormantPlace, place_of
from migrated.resources.interface.guest_side import Guest

_READ, _WRITE = 32, 33
_CPU_PER_ACCESS_NS: Final = 4_000_000
"""With its lock, an access costs each node about a quarter of this."""
_FIRST_ACCESSES, _SAVED_ACCESSES_MAX = 200, 2000


def is_value_access(call: InterceptedCall) -> bool:
    """Whether this is the call by which a process asks for one."""
    return call.number == GETSID and call.integer(0) == SEMAPHORE_PID and call.words[1] in (_READ, _WRITE)


def perform(access: ValueAccess, fd: int) -> bytes | None:
    """At home: carry out an access to the file `fd`.  Returns the `data` of the answer."""
    with contextlib.suppress(OSError):  # as on a full /dev/shm; the process then meets the error by itself
        if access.offset + max(access.size_bytes, len(access.data)) <= os.fstat(fd).st_size:
            if not access.data:
                return os.pread(fd, access.size_bytes, access.offset)
            if os.pwrite(fd, access.data, access.offset) == len(access.data):
                return b""
    return None


class GuestValues(PendingSyscalls):
    """The accesses of one guest.  Its CPU time pays for them."""

    def __init__(self, guest: Guest) -> None:
        super().__init__()
        self._guest = guest
        self._answers: dict[int, asyncio.Future[bytes | None]] = {}
        self._allowed, self._cpu_ns = float(_FIRST_ACCESSES), 0

    def take(self, listener: int, call: InterceptedCall) -> bool:
        """Begin to serve a call, or return False if the guest makes too many.  Raises ProcessGone."""
        _, _, address, buffer, size_bytes, _ = call.words
        is_valid = 0 < size_bytes <= VALUE_BYTES_MAX and not buffer >> 62
        if not is_valid or (place := place_of(call.tid, address, size_bytes)) is None:
            answer(listener, call, errno.EINVAL)
        elif self._is_affordable():
            self._begin(listener, partial(self._serve, call, place), "value")
        else:
            return False
        return True

    def receive(self, message: ValueAnswer) -> None:
        """Home has answered."""
        if message.thread in self._answers:
            self._answers.pop(message.thread).set_result(message.data)

    def _is_affordable(self) -> bool:
        with contextlib.suppress(OSError):  # only orphans are left
            before_ns, self._cpu_ns = self._cpu_ns, cpu_time_ns(self._guest.body)
            self._allowed = min(self._allowed + (self._cpu_ns - before_ns) / _CPU_PER_ACCESS_NS, _SAVED_ACCESSES_MAX)
        self._allowed -= 1
        return self._allowed >= 0

    async def _serve(self, call: InterceptedCall, place: DormantPlace, listener: int) -> None:
        try:
            with open(f"/proc/{call.tid}/mem", "r+b", buffering=0) as memory:
                is_done = still_waits(listener, call) and await self._transfer(call, place, memory.fileno())
        except OSError:  # the thread has ended, or its buffer is invalid
            is_done = False
        answer(listener, call, 0 if is_done else errno.EFAULT)

    async def _transfer(self, call: InterceptedCall, place: DormantPlace, memory: int) -> bool:
        _, operation, _, buffer, size_bytes, _ = call.words
        if operation == _READ:
            found = await self._ask_home(ValueAccess(call.tid, place.memory, place.offset, size_bytes))
            return found is not None and os.pwrite(memory, found[:size_bytes], buffer) == size_bytes
        if len(data := os.pread(memory, size_bytes, buffer)) < size_bytes:
            return False
        self._guest.relays.drain_output()  # the value may say that this output is there
        return await self._ask_home(ValueAccess(call.tid, place.memory, place.offset, data=data)) is not None

    async def _ask_home(self, access: ValueAccess) -> bytes | None:
        self._answers[access.thread] = asyncio.get_running_loop().create_future()
        self._guest.link.post(access)
        return await self._answers[access.thread]
