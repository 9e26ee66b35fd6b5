"""Pipes of a placed process.  Inherited ones are relayed as for any guest, but opening a FIFO causes a recall.

All jobs of a standing jail share its mount, and so would share the host's pipe behind a FIFO of home.  The
filter intercepts each open that could succeed on that pipe.  A reader that blocks in open(2) is found by polling.
"""

from __future__ import annotations

import asyncio
import os
from functools import partial

from migrated.core.errors import ProcessGone
from migrated.core.recall import Cause
from migrated.linux.seccomp_notify import InterceptedCall, answer
from migrated.relay.pending_syscalls import PendingSyscalls
from migrated.resources.interface.guest_side import Arrival, Guest
from migrated.resources.pipes.fifo_open_waiters import any_opening_in
from migrated.resources.pipes.guest_side import GuestPipes
from migrated.resources.pipes.messages import FifoWaitEnded, FifoWanted
from migrated.wire.messages import Message
from migrated.wire.recall_messages import RecallWanted
from omprotocol.rhythm import BEAT_S

_ACTION = "use the FIFO {path}"


class PlacedPipes(GuestPipes, PendingSyscalls):
    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        GuestPipes.__init__(self, guest, arrival)
        PendingSyscalls.__init__(self)
        self.emulators.append(self)
        self._recalled_for: set[int] = set()

    async def run(self) -> None:
        await self._fifos.run(self.guest.jail, self._post, first_scan_s=BEAT_S)  # most jobs have ended by then

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        self._begin(listener, partial(self._open, call), "open")
        return True

    async def _open(self, call: InterceptedCall, listener: int) -> None:
        path = await asyncio.to_thread(_fifo_of, call)
        try:
            if path is not None:
                self.guest.recall(listener, call, Cause.SYSTEM_CALL, _ACTION.format(path=path))
                return
        except ProcessGone:
            return
        answer(listener, call, None)

    def _post(self, message: Message) -> None:
        if isinstance(message, FifoWanted):
            if message.inode not in self._recalled_for:
                self._recalled_for.add(message.inode)
                name = _ACTION.format(path=os.fsencode(message.path).decode(errors="replace"))
                self.guest.link.post(RecallWanted(Cause.SYSTEM_CALL, self.guest.spec.pid, name=name))
        elif not isinstance(message, FifoWaitEnded):
            self.guest.link.post(message)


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
