"""The host's side of a FIFO jobserver: a pipe of the job's own stands for the FIFO.

It gets one token from home whenever a process waits for one.  Tokens that lie in it go back.  That is invisible to a
client, since any other client may take a token at any time (GNU make manual, 13.1).
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import stat
from collections.abc import AsyncIterator
from typing import Final

from migrated.linux.cached_stat import stat_cached
from migrated.linux.queues import unread_bytes
from migrated.relay.read_on_demand import AnnouncedInput
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide
from migrated.resources.pipes.fifo_open_waiters import FifoOpening
from migrated.resources.pipes.messages import JobserverFifo, JobserverOpened, JobserverPipe, Tokens, TokenWanted
from migrated.wire.messages import BodyEnded, Message

_UNREAD_S: Final = 0.03
"""A token is left in the pipe for this long, so that the process which waits for it can take it."""
_OWNER_ACCESS: Final = stat.S_IRUSR | stat.S_IWUSR


class PlacedJobserver(GuestSide):
    """`uid`: the job's user."""

    handles = (Tokens,)

    def __init__(self, guest: Guest, arrival: Arrival, uid: int) -> None:
        super().__init__(guest, arrival)
        self._path = os.fsdecode(arrival.prepare.section(JobserverFifo).jobserver_path)
        self._uid = uid
        self._pipe = -1
        self._inode = 0
        self._timer: asyncio.TimerHandle | None = None

    def is_opened_by(self, opening: FifoOpening) -> bool:
        """Whether this opens the jobserver, and is permitted to."""
        status = stat_cached(f"/proc/self/fd/{opening.fd}")
        is_permitted = status.st_uid == self._uid and status.st_mode & _OWNER_ACCESS == _OWNER_ACCESS
        return opening.path == self._path and self._inode in (0, opening.inode) and is_permitted

    def open(self, opening: FifoOpening) -> int:
        """A new descriptor to give to the job in place of the FIFO.  Raises OSError."""
        if not self._inode:
            self._make_pipe()
            self._inode = opening.inode
            self.guest.link.post(JobserverOpened(opening.inode))
        return os.open(f"/proc/self/fd/{self._pipe}", opening.flags | os.O_CLOEXEC)

    def _make_pipe(self) -> None:
        reader, writer = os.pipe()
        try:
            self._pipe = os.open(f"/proc/self/fd/{reader}", os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
        finally:
            os.close(reader)
            os.close(writer)
        self.guest.cleanup.callback(self._close)
        os.fchown(self._pipe, self._uid, -1)
        self._watch_for_reader()
        self._watch_for_tokens()

    def _watch_for_reader(self) -> None:
        status = os.fstat(self._pipe)
        awaited = AnnouncedInput(
            (status.st_dev, status.st_ino), lambda: unread_bytes(self._pipe) > 0, lambda: False, lambda _: TokenWanted()
        )
        self.guest.relays.shared_input.told(self, awaited)

    def _watch_for_tokens(self) -> None:
        asyncio.get_running_loop().add_reader(self._pipe, self._on_tokens)

    def _on_tokens(self) -> None:
        loop = asyncio.get_running_loop()
        loop.remove_reader(self._pipe)
        self._timer = loop.call_later(_UNREAD_S, self._on_timer)

    def _on_timer(self) -> None:
        self._give_back()
        self._watch_for_tokens()

    def _give_back(self) -> None:
        if self._pipe >= 0 and (count := unread_bytes(self._pipe)):
            with contextlib.suppress(BlockingIOError):  # the job has just taken them
                self.guest.link.post(Tokens(os.read(self._pipe, count)))

    def handle(self, message: Message) -> None:
        assert isinstance(message, Tokens)
        if self._pipe >= 0:
            os.write(self._pipe, message.tokens)
            self._watch_for_reader()

    @contextlib.asynccontextmanager
    async def detaching(self, departure: Departure) -> AsyncIterator[None]:
        if self._pipe >= 0:
            self._give_back()
            departure.answer.add(JobserverPipe(os.readlink(f"/proc/self/fd/{self._pipe}")))
        yield

    async def exited(self, ended: BodyEnded, cpu_s: tuple[float, float]) -> None:
        self._give_back()

    def _close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        asyncio.get_running_loop().remove_reader(self._pipe)
        os.close(self._pipe)
        self._pipe = -1
