"""Has a reader (`migrated.daemon.reader_main`) do the work of a request that grows with the processes of this node.

A thread would not do.  It cannot be ended, and at a low priority on a busy node it would keep the interpreter's lock
from the daemon's loop for as long as it waits for a processor.
"""

import asyncio
import contextlib
import os
import pickle
import signal
from collections import defaultdict
from collections.abc import Callable
from typing import Final

from migrated.linux.spawn import Shims
from omdiscd.io.client_work import client_name, while_wanted
from omprotocol import linux_calls
from omprotocol.errors import EXIT_TIMEOUT, MosixError
from omprotocol.timeouts import scaled

READERS_PER_CLIENT: Final = 4
"""Further requests of the same user or node wait.  Those of others do not."""
READING_S: Final = scaled(300.0)


class Readers:
    """The readers of one daemon."""

    def __init__(self, shims: Shims) -> None:
        self._shims = shims
        self._turns = defaultdict[str, asyncio.Semaphore](lambda: asyncio.Semaphore(READERS_PER_CLIENT))

    async def read[Result](self, reading: Callable[[], Result]) -> Result:
        """Return what `reading` returns in a new reader, which is killed if the client leaves.  Raises MosixError.

        `reading` and its result are pickled, and it must change nothing.
        """
        async with contextlib.AsyncExitStack() as held:
            async with while_wanted():
                await held.enter_async_context(self._turns[client_name()])
            exchange = held.enter_context(os.fdopen(linux_calls.memfd_create("reading"), "w+b"))
            pickle.dump(reading, exchange)
            exchange.flush()
            await self._run(f"/proc/{os.getpid()}/fd/{exchange.fileno()}")
            try:
                outcome: Result | MosixError = pickle.load(exchange)
            except EOFError, pickle.UnpicklingError:
                raise MosixError("internal", "The openMosix daemon failed on this request: see its log.") from None
        if isinstance(outcome, MosixError):
            raise outcome
        return outcome

    async def _run(self, exchange: str) -> None:
        ended = asyncio.Event()
        pid = int(await self._shims.start("reader", exchange.encode(), ended.set))
        try:
            async with asyncio.timeout(READING_S), while_wanted():
                await ended.wait()
        except TimeoutError:
            message = f"The processes of this node could not be examined within {READING_S:g} s."
            raise MosixError("timeout", message, EXIT_TIMEOUT) from None
        finally:
            if not ended.is_set():
                self._shims.tell(pid, signal.SIGKILL)
