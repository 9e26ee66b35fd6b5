"""Serialises the move requests for one process by priority.

As in openMosix, a request is refused unless it outranks the one in progress. A higher-ranking one runs as soon as that
has ended, because a move cannot be reversed midway. A request to go home also waits behind another such request, so
that its caller learns when the process has arrived.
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
    """The priority of a move request."""

    BALANCER = 0
    NODE = 1
    """A request for a named node."""
    HOME = 2
    """A request to go home."""


class Turns:
    """A per-process lock for moves, with priorities."""

    def __init__(self) -> None:
        self._under_way: dict[int, tuple[Rank, asyncio.Event]] = {}

    @contextlib.asynccontextmanager
    async def turn(self, pid: int, rank: Rank) -> AsyncIterator[None]:
        """Hold the lock for moving `pid`, waiting for a lower-ranking request to end.

        Raises MosixError if the request is outranked, or the other does not end within WAIT_S.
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
