"""Starts the program of a `mosrun -NODE` on that node.  Where that fails, the caller moves the process instead."""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from migrated.catch.describe import owner_of
from migrated.catch.description import JobOwner
from migrated.catch.exec_events import markable
from migrated.catch.waiting import wait_state
from migrated.linux.procfs import status_fields
from omdiscd.admin.evacuation import nobody_listens
from omdiscd.migration.precedence import Rank
from omdiscd.migration.service import Migration
from omdiscd.placement.catcher import ORDER_S
from omdiscd.placement.messages import CatchOrder, StartEvent, ToCatcher
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

log = logging.getLogger(__name__)

PREPARE_S: Final = scaled(5.0)
ORDERS_MAX: Final = 256
_LOOK_S: Final = 1.0
_RETURN_S, _RETURN_POLL_S = scaled(30.0), 0.02


class OrderedStarts:
    """`open_link` returns whether the link is open; `send` whether the catcher has got the message."""

    def __init__(
        self,
        migration: Migration,
        open_link: Callable[[JobOwner, int], Awaitable[bool]],
        send: Callable[[ToCatcher], bool],
    ) -> None:
        self._migration, self._open_link, self._send = migration, open_link, send
        self._taken: dict[int, asyncio.Event] = {}
        self._outcomes: dict[int, asyncio.Future[bool]] = {}

    async def order(self, pid: int, node: int, program: str) -> asyncio.Future[bool] | None:
        """Prepare for the process's exec of the ELF file `program`.  The result tells whether it was placed then."""
        if pid in self._taken or len(self._taken) + len(self._outcomes) >= ORDERS_MAX:
            return None
        taken = self._taken[pid] = asyncio.Event()
        try:
            async with asyncio.timeout(PREPARE_S):
                owner, file = owner_of(status_fields(pid)), await asyncio.to_thread(markable, program)
                if (
                    file is None
                    or not await self._open_link(owner, node)
                    or not self._send(CatchOrder(pid, node, file))
                ):
                    return None
                await taken.wait()
        except MosixError, OSError:
            return None
        finally:
            del self._taken[pid]
        self._settle(pid, False)
        loop = asyncio.get_running_loop()
        outcome = self._outcomes[pid] = loop.create_future()
        loop.call_later(ORDER_S + _LOOK_S, self._expire, pid, outcome)
        return asyncio.ensure_future(self._was_placed(pid, outcome))

    async def _was_placed(self, pid: int, outcome: asyncio.Future[bool]) -> bool:
        """A late placer still lists a process that the catcher has released, and a move would take it for placed."""
        if not await outcome:
            await self._until_unlisted(pid)
        return outcome.result()

    async def _until_unlisted(self, pid: int) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_RETURN_S):
                while any(one.pid == pid and one.is_placed for one in self._migration.away()):
                    await asyncio.sleep(_RETURN_POLL_S)

    def _expire(self, pid: int, outcome: asyncio.Future[bool]) -> None:
        """Give up on an order that the catcher has not reported on, unless its process still waits for a slow host."""
        if self._outcomes.get(pid) is not outcome:
            return
        with contextlib.suppress(OSError):  # it has ended
            if wait_state(pid) is not None:
                asyncio.get_running_loop().call_later(_LOOK_S, self._expire, pid, outcome)
                return
        self._settle(pid, False)

    def was_taken(self, pid: int) -> None:
        """The catcher is ready for the exec."""
        if pid in self._taken:
            self._taken[pid].set()

    def settle(self, event: StartEvent) -> bool:
        """Take what has become of an ordered process.  Returns whether somebody was waiting for that."""
        return self._settle(event.pid, event.what == "placed")

    def _settle(self, pid: int, is_placed: bool) -> bool:
        outcome = self._outcomes.pop(pid, None)
        if outcome is not None and not outcome.done():
            outcome.set_result(is_placed)
        return outcome is not None

    async def send_again(self, pid: int, node: int) -> None:
        """Move a process that is being recalled back to its node, where an ordinary guest shim serves more calls."""
        try:
            await self._until_unlisted(pid)
            await self._migration.move(pid, node, nobody_listens, rank=Rank.AGAIN)
        except (MosixError, OSError) as error:
            log.info("placement.not_sent_again", extra={"pid": pid, "node": node, "why": str(error)})
