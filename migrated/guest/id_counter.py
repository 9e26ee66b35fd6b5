"""The counter from which a jail's new processes and threads get their ids.  Only a process of the jail can use it."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Final

from migrated.jail.events import JailEventQueue
from migrated.jail.interface import TreeJail
from migrated.jail.messages import SetLastId
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

_ANSWER_S: Final = scaled(5.0)


class JailCounter:
    """Stays in the range that home has claimed, except while it is lent to one fork.

    A jail that has ended is no error here, since JailGone follows.
    """

    def __init__(self, jail: TreeJail, events: JailEventQueue) -> None:
        self._jail, self._events = jail, events
        self._is_lent = self._owes_report = False
        self._new_last = 0

    def report(self) -> None:
        """Have the jail send a LastId event, as soon as the counter is in its range."""
        self._owes_report = self._is_lent
        if not self._is_lent:
            with contextlib.suppress(MosixError):
                self._events.ask_last_id(None)

    def set(self, last: int) -> None:
        """Go on with the ids after `last`, as soon as the counter is not lent."""
        if self._is_lent:
            self._new_last = last
        else:
            self._write(last)

    @contextlib.asynccontextmanager
    async def lent(self, pid: int) -> AsyncIterator[bool]:
        """Within the block, the next new process gets `pid` if that is free.  Yields whether the counter is set."""
        self._is_lent, self._new_last, before = True, 0, 0
        try:
            before = await self._read()
            self._write(before and pid - 1)
            yield await self._read() == pid - 1
        finally:
            self._is_lent = False
            self._write(self._new_last or before)
            if self._owes_report:
                self.report()
        await self._read()  # the next thread must find it set

    def _write(self, last: int) -> None:
        with contextlib.suppress(MosixError):
            if last:
                self._jail.request(SetLastId(last))

    async def _read(self) -> int:
        """Returns 0 if the jail does not answer."""
        with contextlib.suppress(MosixError, TimeoutError):
            self._events.ask_last_id(answer := asyncio.get_running_loop().create_future())
            async with asyncio.timeout(_ANSWER_S):
                return int(await answer)
        return 0
