"""Pipes of a placed process.  Inherited ones are relayed as for any guest, but opening a FIFO causes a recall.

All jobs of a standing jail share its mount, and so would share the host's pipe behind a FIFO of home.  The
filter intercepts each open that could succeed on that pipe.  A reader that blocks in open(2) is found by polling.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from functools import partial

from migrated.core.errors import ProcessGone
from migrated.core.recall import Cause
from migrated.linux.seccomp_notify import InterceptedCall, answer
from migrated.relay.threaded_syscalls import CallThreads, ThreadedSyscalls
from migrated.resources.interface.guest_side import Arrival, Guest
from migrated.resources.pipes.fifo_open_waiters import any_opening_in
from migrated.resources.pipes.guest_side import GuestPipes
from migrated.resources.pipes.messages import FifoWaitEnded, FifoWanted
from migrated.wire.messages import Message
from migrated.wire.recall_messages import RecallWanted


class PlacedPipes(GuestPipes):
    def __init__(self, guest: Guest, arrival: Arrival, threads: CallThreads) -> None:
        super().__init__(guest, arrival)
        self._opens = ThreadedSyscalls(threads)
        self.emulators.append(self._opens)
        self._recalled_for: set[int] = set()

    async def run(self) -> None:
        await self._fifos.run(self.guest.jail, self._post, are_opens_intercepted=True)

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        self._opens.take(listener, call, partial(self._open, asyncio.get_running_loop()))
        return True

    def _open(self, loop: asyncio.AbstractEventLoop, listener: int, call: InterceptedCall) -> None:
        """In a thread, because the lookup may wait for home."""
        if (path := _fifo_of(call)) is None:
            answer(listener, call, None)
        else:
            asyncio.run_coroutine_threadsafe(self._recall(listener, call, path), loop).result()

    async def _recall(self, listener: int, call: InterceptedCall, path: str) -> None:
        with contextlib.suppress(ProcessGone):
            self.guest.recall(listener, call, Cause.SYSTEM_CALL, _action(path))

    def _post(self, message: Message) -> None:
        if isinstance(message, FifoWanted):
            if message.inode not in self._recalled_for:
                self._recalled_for.add(message.inode)
                self.guest.link.post(RecallWanted(Cause.SYSTEM_CALL, self.guest.spec.pid, name=_action(message.path)))
        elif not isinstance(message, FifoWaitEnded):
            self.guest.link.post(message)


def _action(path: str) -> str:
    return f"use the FIFO {os.fsencode(path).decode(errors='replace')}"


def _fifo_of(call: InterceptedCall) -> str | None:
    """The path of the FIFO of home that the call opens, if any.  Blocks."""
    try:
        opening = any_opening_in(call.tid, call.number, call.words)
    except (OSError, ValueError, OverflowError):
        return None  # the kernel reports the error
    if opening is None:
        return None
    os.close(opening.fd)
    return opening.path
