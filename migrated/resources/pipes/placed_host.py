"""Pipes of a placed process.  Inherited ones are relayed as for any guest, but opening a FIFO causes a recall.

A jobserver is the exception; see `jobserver_guest`.  All jobs of a standing jail share its mount, and so would share
the host's pipe behind a FIFO of home.  The filter intercepts each open that could succeed on that pipe.  A reader that
blocks in open(2) is found by polling.  In a compiler jail the file server finds every such open instead.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from functools import partial

from migrated.core.errors import ProcessGone
from migrated.core.recall import Cause
from migrated.linux.seccomp_notify import OPENAT, InterceptedCall, answer, answer_with_descriptor, still_waits
from migrated.relay.threaded_syscalls import CallThreads, ThreadedSyscalls
from migrated.resources.interface.guest_side import Arrival, Guest, GuestSide
from migrated.resources.interface.standing_site import JobSides, StandingSite
from migrated.resources.pipes.fifo_open_waiters import FifoOpening, any_opening_in
from migrated.resources.pipes.guest_side import GuestPipes
from migrated.resources.pipes.jobserver_guest import PlacedJobserver
from migrated.resources.pipes.messages import FifoWaitEnded, FifoWanted
from migrated.wire.messages import Message
from migrated.wire.recall_messages import RecallWanted


def set_up_pipes(site: StandingSite) -> JobSides:
    """The kind's `PlacedSetUp`."""

    def sides(guest: Guest, arrival: Arrival) -> list[GuestSide]:
        jobserver = PlacedJobserver(guest, arrival, site.jail.spec.owner.uid)
        return [jobserver, PlacedPipes(guest, arrival, site.threads, jobserver)]

    return sides


class PlacedPipes(GuestPipes):
    def __init__(self, guest: Guest, arrival: Arrival, threads: CallThreads, jobserver: PlacedJobserver) -> None:
        super().__init__(guest, arrival)
        self._jobserver = jobserver
        self._opens = ThreadedSyscalls(threads)
        self.emulators.append(self._opens)
        self._recalled_for: set[int] = set()
        self._can_open_fifos = arrival.profile.opens_fifos

    async def run(self) -> None:
        if self._can_open_fifos:
            await self._fifos.run(self.guest.jail, self._post, self.guest.idle, are_opens_intercepted=True)

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        self._opens.take(listener, call, partial(self._open, asyncio.get_running_loop()))
        return True

    def _open(self, loop: asyncio.AbstractEventLoop, listener: int, call: InterceptedCall) -> None:
        """In a thread, because the lookup may wait for home."""
        if (opening := _fifo_of(call)) is None:
            answer(listener, call, None)
            return
        try:
            fd = asyncio.run_coroutine_threadsafe(self._serve_or_recall(listener, call, opening), loop).result()
        finally:
            os.close(opening.fd)
        if fd is not None:
            try:
                flags = call.words[2 if call.number == OPENAT else 1]
                answer_with_descriptor(listener, call, fd, cloexec=bool(flags & os.O_CLOEXEC))
            finally:
                os.close(fd)

    async def _serve_or_recall(self, listener: int, call: InterceptedCall, opening: FifoOpening) -> int | None:
        """The descriptor for the job; None if the call is held for a recall, or the job has ended."""
        if not still_waits(listener, call) or self.guest.link.is_closed:
            return None
        with contextlib.suppress(OSError):  # the shim has too many descriptors
            if self._jobserver.is_opened_by(opening):
                return self._jobserver.open(opening)
        with contextlib.suppress(ProcessGone):
            self.guest.recall(listener, call, Cause.SYSTEM_CALL, _action(opening.path))
        return None

    def _post(self, message: Message) -> None:
        if isinstance(message, FifoWanted):
            if message.inode not in self._recalled_for:
                self._recalled_for.add(message.inode)
                self.guest.link.post(RecallWanted(Cause.SYSTEM_CALL, self.guest.spec.pid, name=_action(message.path)))
        elif not isinstance(message, FifoWaitEnded):
            self.guest.link.post(message)


def _action(path: str) -> str:
    return f"use the FIFO {os.fsencode(path).decode(errors='replace')}"


def _fifo_of(call: InterceptedCall) -> FifoOpening | None:
    """The FIFO of home that the call opens, if any.  Blocks."""
    try:
        return any_opening_in(call.tid, call.number, call.words)
    except (OSError, ValueError, OverflowError):
        return None  # the kernel reports the error
