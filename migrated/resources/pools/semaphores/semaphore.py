"""A real semaphore at home, on which the home shim operates for the body.

The memory is glibc's struct new_sem: the value, the number of waiters, and flags for futex(2).  The user can write to
it, so the shim calls only sem_trywait(3), which ignores the flags, and makes the futex calls itself.
"""

import asyncio
import ctypes
import errno
import mmap
import os
import struct
import threading
from collections.abc import Callable
from typing import Final

from migrated.linux.libc import libc
from migrated.resources.pools.semaphores import futex
from migrated.resources.pools.semaphores.mappings import SEMAPHORE_BYTES
from omprotocol.timeouts import scaled

_LAYOUT: Final = struct.Struct("=III")
_WAITERS_OFFSET, _FUTEX_SHARED, _VALUE_MAX = 4, 128, 0x7FFF_FFFF
_RESERVED_S: Final = scaled(0.25)
"""How long a unit is kept for a waiting thread, which may have been stopped or killed meanwhile."""


class Semaphore:
    """The semaphore in the file `path`.  `on_ready` is called when the waiting threads should try again.

    No call blocks.  While a thread of the body waits, the shim stands in the semaphore's queue like any other waiter.
    When its turn comes it reserves the unit for the round trip that the thread needs to collect it.
    Raises OSError, or ValueError if the file is not a semaphore of glibc.
    """

    def __init__(self, path: str, on_ready: Callable[[], None]) -> None:
        with open(path, "r+b", buffering=0) as file:
            content = file.read(SEMAPHORE_BYTES + 1)
            if len(content) != SEMAPHORE_BYTES or _LAYOUT.unpack_from(content)[2] != _FUTEX_SHARED:
                raise ValueError(f"{path} is not a semaphore")
            self._memory = mmap.mmap(file.fileno(), SEMAPHORE_BYTES)
            self.fd = os.dup(file.fileno())
        self._address = ctypes.addressof(ctypes.c_char.from_buffer(self._memory))
        self._on_ready = on_ready
        self._loop = asyncio.get_running_loop()
        self._waiting: set[int] = set()
        self._watch: _Watch | None = None
        self._own_watches: set[_Watch] = set()
        self._reservation: asyncio.TimerHandle | None = None
        self._is_paused = False

    @property
    def value(self) -> int:
        """As sem_getvalue(3)."""
        return min(self._free + (self._reservation is not None), _VALUE_MAX)

    def post(self) -> int:
        """As sem_post(3); returns 0 or a negative errno."""
        if self._free >= _VALUE_MAX:
            return -errno.EOVERFLOW
        futex.add(self._address, 1)
        futex.wake(self._address, 1)
        return 0

    def try_wait(self) -> int:
        """As sem_trywait(3); returns 0 or -EAGAIN."""
        return 0 if self._end_reservation() or self._take() else -errno.EAGAIN

    def wait(self, thread: int, *, is_last_try: bool) -> int:
        """Like `try_wait`.  After a failure, `thread` counts as waiting, unless this was its last try."""
        if (result := self.try_wait()) and not is_last_try:
            self._waiting.add(thread)
        else:
            self._waiting.discard(thread)
        self._update_watch()
        return result

    async def acquire(self) -> None:
        """As sem_wait(3), for the shim itself.  If that is cancelled, nothing has been taken."""
        while not self._take():
            await self._until_posted()

    async def _until_posted(self) -> None:
        woken = asyncio.Event()
        self._own_watches.add(watch := _Watch(self._address, lambda _: woken.set()))
        try:
            await woken.wait()
        except asyncio.CancelledError:
            if watch in self._own_watches:
                self._abandon(watch)
            raise
        finally:
            self._own_watches.discard(watch)

    def pause(self) -> None:
        """Take nothing for the waiting threads until `resume`: they are about to be frozen."""
        self._is_paused = True
        self._update_watch()
        self._give_back()

    def resume(self) -> None:
        """Undo `pause`."""
        self._is_paused = False
        if self._waiting:
            self._announce()

    def close(self) -> None:
        """Stop waiting and unmap the semaphore.  Any `acquire` must have been cancelled."""
        self.pause()
        while self._own_watches:
            self._abandon(self._own_watches.pop())
        self._memory.close()
        os.close(self.fd)

    @property
    def _free(self) -> int:
        return int(_LAYOUT.unpack_from(self._memory)[0])

    def _take(self) -> bool:
        return not libc.sem_trywait(self._address)

    def _update_watch(self) -> None:
        is_needed = bool(self._waiting) and not self._is_paused
        if is_needed and self._watch is None:
            self._watch = _Watch(self._address, self._woken)
        elif not is_needed and self._watch is not None:
            self._abandon(self._watch)
            self._watch = None

    def _abandon(self, watch: _Watch) -> None:
        watch.stop()
        if self._free:  # a post wakes one waiter, and that may have been the shim
            futex.wake(self._address, 1)

    def _woken(self, watch: _Watch) -> None:
        if watch is not self._watch:
            return
        self._watch = None
        if self._take():
            self._reservation = self._loop.call_later(_RESERVED_S, self._give_back)
            self._announce()
        self._update_watch()

    def _announce(self) -> None:
        self._waiting.clear()
        self._update_watch()
        self._on_ready()

    def _end_reservation(self) -> bool:
        reservation, self._reservation = self._reservation, None
        if reservation is not None:
            reservation.cancel()
        return reservation is not None

    def _give_back(self) -> None:
        if self._end_reservation():
            self.post()


class _Watch:
    """A thread that waits once at the semaphore at `address`, without taking it, and then has the loop call `woken`."""

    def __init__(self, address: int, woken: Callable[[_Watch], None]) -> None:
        self._stopped = ctypes.c_uint32()
        arguments = address, asyncio.get_running_loop(), woken
        self._thread = threading.Thread(target=self._run, args=arguments, name="semaphore", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """End the thread, which takes microseconds.  `woken` is called all the same."""
        self._stopped.value = 1
        futex.wake(ctypes.addressof(self._stopped), 1)
        self._thread.join()

    def _run(self, address: int, loop: asyncio.AbstractEventLoop, woken: Callable[[_Watch], None]) -> None:
        futex.add(address + _WAITERS_OFFSET, 1)
        try:
            futex.wait_while_zero(address, ctypes.addressof(self._stopped))
        finally:
            futex.add(address + _WAITERS_OFFSET, -1)
        loop.call_soon_threadsafe(woken, self)
