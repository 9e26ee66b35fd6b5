"""The host's half of a recall: a call that may not be right here is held until home has decided.

Home either declines, or moves the process.  A thread whose call is held cannot be frozen, so `restart` ends the call
with ERESTARTNOINTR once the freezer has signalled the thread: it freezes before it executes an instruction, and makes
the call again wherever it goes on.  No signal handler can turn that into EINTR.  FUSE cannot return that errno, so
a call into the hpc tree is ended with EINTR, and restarted like the others of ENDED_BY_STOPS.
"""

from __future__ import annotations

import asyncio
import errno
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.core.recall import Cause
from migrated.core.x86 import ERESTARTNOINTR
from migrated.guest.recall_causes import cause_of, hpc_entry, mapped_files
from migrated.linux.seccomp_notify import GETSID, InterceptedCall, answer
from migrated.probe.maps import read_status
from migrated.relay.pending_syscalls import OpenAnswers
from migrated.wire.messages import Message
from migrated.wire.recall_messages import RecallDeclined, RecallWanted

_READING_ALLOWED_S: Final = 1.0
"""How long home's permission to map a file read-only is reused: as long as a change at home may take to be seen."""


class GuestRecalls(OpenAnswers):
    """For one guest.  Every call runs unchecked until `begin`: CRIU makes them, too."""

    def __init__(self, post: Callable[[Message], None]) -> None:
        super().__init__()
        self._post = post
        self._listener = -1
        self._family: Callable[[], list[int]] = list
        self._has_remote_files = False
        self._held: dict[RecallWanted, Callable[[int], None]] = {}
        """What ends each call with an errno, or with 0 lets it run."""
        self._asked: set[RecallWanted] = set()
        self._declined: dict[RecallWanted, int] = {}
        """Answers that came while their calls were being restarted."""
        self._readable: dict[int, float] = {}

    def begin(self, listener: int, family: Callable[[], list[int]], *, has_remote_files: bool) -> None:
        """The guest is about to run.  Without `has_remote_files` it is at home behind its deputy."""
        self._listener, self._family, self._has_remote_files = listener, family, has_remote_files
        for wanted in mapped_files(family()) if has_remote_files else ():
            self._post(wanted)

    def end(self) -> None:
        """The listener is closed."""
        self._listener = -1
        self._held.clear()

    def take(self, listener: int, call: InterceptedCall) -> None:
        """Let one of RECALLING run, or hold it and ask home."""
        if self._listener >= 0 and (self._has_remote_files or call.number == GETSID):
            self._begin(listener, lambda own: self._examine(own, call), f"call {call.number}")
        else:
            answer(listener, call, None)

    def enter_hpc(self, tid: int, end: Callable[[int], None]) -> None:
        """Hold a thread that enters the hpc tree; see GuestHpc."""
        try:
            is_guest = self._listener >= 0 and tid > 0 and int(read_status(tid)["Tgid"]) in self._family()
            wanted = hpc_entry(tid) if is_guest else None
        except ProcessGone:
            wanted = None
        if wanted is None:
            end(errno.ENOENT)
        else:
            self._hold(wanted, end)

    def declined(self, message: RecallDeclined) -> None:
        """Home has answered."""
        wanted = message.wanted
        self._asked.discard(wanted)
        if wanted.cause is Cause.MAPPING and not wanted.is_writable and not message.error:
            now = time.monotonic()
            self._readable = {inode: until for inode, until in self._readable.items() if until > now}
            self._readable[wanted.inode] = now + _READING_ALLOWED_S
        if (end := self._held.pop(wanted, None)) is not None:
            end(message.error)
        else:
            self._declined[wanted] = message.error

    def restart(self, *, for_a_move: bool) -> None:
        """Only while the jail is told to freeze: without that pending, the errno would reach the program.

        `for_a_move`: it is certain to be frozen, and to be thawed by code that restarts ENDED_BY_STOPS.
        """
        for wanted in list(self._held):
            if wanted.cause is not Cause.HPC_TREE:
                self._held.pop(wanted)(ERESTARTNOINTR)
            elif for_a_move:
                self._held.pop(wanted)(errno.EINTR)

    async def _examine(self, listener: int, call: InterceptedCall) -> None:
        wanted = None
        try:
            wanted = await asyncio.to_thread(_cause_if_any, call)
        finally:
            if wanted is None or self._listener < 0 or self._may_read(wanted):
                answer(listener, call, None)
            else:
                self._hold(wanted, partial(self._end_call, call))

    def _may_read(self, wanted: RecallWanted) -> bool:
        return not wanted.is_writable and self._readable.get(wanted.inode, 0.0) > time.monotonic()

    def _end_call(self, call: InterceptedCall, error: int) -> None:
        answer(self._listener, call, error or None)

    def _hold(self, wanted: RecallWanted, end: Callable[[int], None]) -> None:
        if wanted in self._declined:
            end(self._declined.pop(wanted))
            return
        self._held[wanted] = end
        if wanted not in self._asked:
            self._asked.add(wanted)
            self._post(wanted)


def _cause_if_any(call: InterceptedCall) -> RecallWanted | None:
    try:
        return cause_of(call)
    except (OSError, ValueError, OverflowError, ProcessGone):
        return None  # a bad argument, which the kernel reports itself
