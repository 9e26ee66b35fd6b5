"""Emptying a node: expelling all guests, or bringing all of its own processes home.

Implements `expel`, `bring` and `drain`. The moves run in the service's tasks, not the caller's: if the caller
disconnects, no new move starts, but none in progress is interrupted.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Any

from omdiscd.admin.interfaces import MigrationControl
from omprotocol.errors import EXIT_FAILED, MosixError
from omprotocol.peer import Progress
from omprotocol.timeouts import scaled

MOVES_AT_ONCE = 4
PASSES = 3
"""Guests may arrive, or fail to leave, during a pass. Those left after this many passes are reported."""
GONE_S = scaled(10.0)
LOOK_S = 0.05


async def nobody_listens(_body: dict[str, Any]) -> None:
    """A progress callback that discards the report."""


class Evacuation:
    """Moves many processes at once. `spawn` starts a task that the daemon's task group owns.

    `own_node` returns this node's number.
    """

    def __init__(
        self,
        migration: MigrationControl,
        spawn: Callable[[Awaitable[None]], asyncio.Task[None]],
        own_node: Callable[[], int] = lambda: 0,
    ) -> None:
        self._own_node = own_node
        self._migration = migration
        self._spawn = spawn
        self._slots = asyncio.Semaphore(MOVES_AT_ONCE)

    async def expel(self, progress: Progress = nobody_listens) -> int:
        """Send every guest home and return how many left. Raises MosixError if any remain.

        A process of this node that the previous release has put into a jail here is already home.
        """
        return await self._empty(
            lambda: [guest.pid for guest in self._migration.guests() if guest.home != self._own_node()],
            lambda pid: self._migration.send_guest(pid, "home"),
            "guest",
            progress,
        )

    async def bring(self, progress: Progress = nobody_listens) -> int:
        """Bring this node's processes home and return how many came. Raises MosixError if any remain away."""

        async def home(pid: int) -> None:
            await self._migration.move(pid, "home", nobody_listens)

        return await self._empty(lambda: [process.pid for process in self._migration.away()], home, "process", progress)

    async def _empty(
        self,
        remaining: Callable[[], list[int]],
        move: Callable[[int], Awaitable[object]],
        kind: str,
        progress: Progress,
    ) -> int:
        moved: set[int] = set()
        failures: dict[int, str] = {}

        def staying() -> list[int]:
            return [pid for pid in remaining() if pid not in moved]

        async def one(pid: int, total: int) -> None:
            async with self._slots:
                outcome: list[MosixError] = []
                await asyncio.shield(self._spawn(_keep_error(move(pid), outcome)))
            if outcome:
                failures[pid] = outcome[0].message
            else:
                moved.add(pid)
            await progress({"phase": "moving", "done": len(moved), "total": total, "failed": len(failures)})

        for _ in range(PASSES):
            pids = staying()
            if not pids:
                break
            failures.clear()
            try:
                async with asyncio.TaskGroup() as waiters:
                    for pid in pids:
                        waiters.create_task(one(pid, len(moved) + len(pids)))
            except ExceptionGroup as stopped:
                raise stopped.exceptions[0] from None
        await _until(lambda: not moved.intersection(remaining()), GONE_S)
        left = remaining()
        if left:
            first = left[0]
            why = failures.get(first, "it has moved but is still here" if first in moved else "it came meanwhile")
            raise MosixError(
                "not-emptied",
                f"{len(left)} {kind}(s) could not be moved and go on where they are; {first}: {why}",
                EXIT_FAILED,
            )
        return len(moved)


async def _until(is_so: Callable[[], bool], deadline_s: float) -> None:
    # The other node reports a move as done shortly before this node stops listing the process.
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(deadline_s):
            while not is_so():
                await asyncio.sleep(LOOK_S)


async def _keep_error(move: Awaitable[object], outcome: list[MosixError]) -> None:
    try:
        await move
    except MosixError as error:
        outcome.append(error)
