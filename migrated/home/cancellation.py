"""Lets a user call off a move before its commit.

A move is never cancelled as a task.  It checks between its steps and during its long waits, and then rolls back as
after any other failure.
"""

import asyncio
from collections.abc import Coroutine
from typing import Any

from omprotocol.errors import MosixError


class Cancellation:
    """Whether the current move of process `pid` is to be called off."""

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self._requested = asyncio.Event()

    def reset(self) -> None:
        """A new move begins."""
        self._requested.clear()

    def request(self) -> None:
        """Call off the current move, unless it has committed."""
        self._requested.set()

    def check(self) -> None:
        """Raise MosixError("cancelled") if the move is called off."""
        if self._requested.is_set():
            raise MosixError("cancelled", f"The move was called off; process {self._pid} goes on where it was.", 255)

    async def during[Result](self, work: Coroutine[Any, Any, Result]) -> Result:
        """Await `work`.  If the move is called off first, cancel it and raise like `check`."""
        doing, requested = asyncio.create_task(work), asyncio.create_task(self._requested.wait())
        try:
            await asyncio.wait({doing, requested}, return_when=asyncio.FIRST_COMPLETED)
            if not doing.done():
                self.check()
            return doing.result()
        finally:
            for task in (doing, requested):
                task.cancel()
            await asyncio.gather(doing, requested, return_exceptions=True)
