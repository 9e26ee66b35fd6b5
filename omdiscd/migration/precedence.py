"""Serialises the move requests for one process by priority.

A move cannot be reversed midway, so a request either waits for the one in progress or is refused. A balancer's request
is always refused, and so is the second of two for a named node, as in openMosix. All others wait. In particular nobody
is refused because of a recall: it is still ending when the process already runs again, and no user can know of it.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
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
    """A request to go home, or a recall."""
    AGAIN = 3
    """The daemon's own request to send a recalled job of `mosrun` to its node again.  Like NODE, but refuses nobody."""


@dataclass
class _Turn:
    """A move in progress.  `wanted` has a token for each request for a named node that waits for it."""

    rank: Rank
    over: asyncio.Event = field(default_factory=asyncio.Event)
    wanted: set[object] = field(default_factory=set)


class Turns:
    """A per-process lock for moves, with priorities."""

    def __init__(self) -> None:
        self._under_way: dict[int, _Turn] = {}

    @contextlib.asynccontextmanager
    async def turn(self, pid: int, rank: Rank) -> AsyncIterator[None]:
        """Hold the lock for moving `pid`.

        Raises MosixError if the request is refused or called off, or the other does not end within WAIT_S.
        """
        try:
            async with asyncio.timeout(WAIT_S):
                while (other := self._under_way.get(pid)) is not None:
                    await _wait_behind(other, pid, rank)
        except TimeoutError:
            raise MosixError("busy", f"Process {pid} has been on its way for {WAIT_S:.0f} s; try again.", 255) from None
        own = self._under_way[pid] = _Turn(rank)
        try:
            yield
        finally:
            del self._under_way[pid]
            own.over.set()

    @property
    def moving(self) -> list[int]:
        """The PIDs with a move in progress."""
        return list(self._under_way)

    def call_off_waiting(self, pid: int) -> bool:
        """Call off the requests for a named node that wait for their turn.  Returns whether there were any."""
        if (other := self._under_way.get(pid)) is None or not other.wanted:
            return False
        other.wanted.clear()
        return True


async def _wait_behind(other: _Turn, pid: int, rank: Rank) -> None:
    names_node = rank in (Rank.NODE, Rank.AGAIN)
    if rank is Rank.BALANCER:
        way = "is being brought home" if other.rank is Rank.HOME else "is already being moved"
        raise MosixError("busy", f"Process {pid} {way}; the balancer looks at it again afterwards.", 255)
    if names_node and other.rank is Rank.NODE:
        raise MosixError("busy", "Process was already sent elsewhere.", 255)
    token = object()
    if names_node:
        other.wanted.add(token)
    await other.over.wait()
    if names_node and token not in other.wanted:
        raise MosixError("cancelled", f"The move of process {pid} was called off before it began.", 255)
