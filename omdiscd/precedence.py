"""Who may move a process next while a move of it is under way.

As in openMosix, a request gives way unless it is stronger than the one under way.  A stronger one is carried out as
soon as the other has ended: a move cannot be turned round in the middle.  Who wants a process home that is on its way
there waits, too: it is not sent elsewhere, and he is to hear when it has arrived.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from enum import IntEnum

from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

WAIT_S = scaled(300.0)


class Rank(IntEnum):
    """Strength of a request."""

    BALANCER = 0
    NODE = 1
    """Somebody named a node."""
    HOME = 2
    """Somebody wants it home."""


class Turns:
    """Whose turn it is to move each process."""

    def __init__(self) -> None:
        self._under_way: dict[int, tuple[Rank, asyncio.Event]] = {}

    @contextlib.asynccontextmanager
    async def turn(self, pid: int, rank: Rank) -> AsyncIterator[None]:
        """Hold the turn of process `pid`; waits for a weaker request to end.

        Raises MosixError when it gives way, or the other does not end in WAIT_S.
        """
        try:
            async with asyncio.timeout(WAIT_S):
                while (other := self._under_way.get(pid)) is not None:
                    if rank <= other[0] and rank is not Rank.HOME:
                        raise MosixError("busy", "Process was already sent elsewhere.", 255)
                    await other[1].wait()
        except TimeoutError:
            raise MosixError("busy", f"Process {pid} has been on its way for {WAIT_S:.0f} s; try again.", 255) from None
        over = asyncio.Event()
        self._under_way[pid] = (rank, over)
        try:
            yield
        finally:
            del self._under_way[pid]
            over.set()
