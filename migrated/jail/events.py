"""What the jail of a guest says, sorted by who waits for it."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from typing import Any

from migrated.jail.jail import Jail
from omprotocol.errors import MosixError

_ABOUT_DUMPS = ("dumped", "dump-failed")


class JailEvents:
    """Reads `jail` from now on until `close`.  `on_mounted` may be called again; `on_listener` gets the descriptor."""

    def __init__(
        self, jail: Jail, on_mounted: Callable[[Jail], None], on_listener: Callable[[int, Jail], None]
    ) -> None:
        self._jail = jail
        self._on_mounted = on_mounted
        self._on_listener = on_listener
        self._others: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
        self.dumps: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
        """What becomes of dumps; the end of the jail, too."""
        asyncio.get_running_loop().add_reader(jail.fileno(), self._read)

    async def next(self) -> dict[str, Any]:
        """The next event that is not about a dump; "gone" is the last."""
        return await self._others.get()

    async def expect(self, wanted: str, timeout_s: float) -> dict[str, Any]:
        """The next event, which must be this one.  Raises MosixError, TimeoutError."""
        async with asyncio.timeout(timeout_s):
            event = await self.next()
        if event["ev"] != wanted:
            raise MosixError("restore-failed", str(event.get("message") or event["ev"]))
        return event

    def close(self) -> None:
        """Read no more.  Idempotent."""
        asyncio.get_running_loop().remove_reader(self._jail.fileno())

    def _read(self) -> None:
        while True:
            try:
                event, fds = self._jail.receive(timeout_s=0.0)
            except MosixError as error:
                if error.code != "timeout":
                    self.close()
                    self._others.put_nowait({"ev": "gone", "message": error.message})
                    self.dumps.put_nowait({"ev": "gone", "message": error.message})
                break
            if event["ev"] == "listener":
                self._on_listener(fds.pop(), self._jail)
                continue
            for fd in fds:
                os.close(fd)
            is_dump = event["ev"] in _ABOUT_DUMPS or event.get("op") == "dump"
            (self.dumps if is_dump else self._others).put_nowait(event)
        if self._jail.mounted:
            self._on_mounted(self._jail)
