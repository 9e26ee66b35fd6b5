"""Reads a jail's events in the event loop and queues those about dumps apart from the rest."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable
from typing import Any

from migrated.jail.interface import TreeJail
from omprotocol.errors import MosixError
from omprotocol.reason import Reason

_log = logging.getLogger(__name__)
_DUMP_EVENTS = ("dumped", "dump-failed")


def failure_of(event: dict[str, Any], code: str) -> MosixError:
    """The error `code` for an event that reports a failure, with its causes.  Logs what CRIU has logged."""
    if lines := event.get("log"):
        _log.warning("criu.failed", extra={"lines": " | ".join(lines)})
    causes = map(Reason.from_wire, event.get("causes", ()))
    return MosixError(code, str(event.get("message") or event["ev"])).because(*causes)


class JailEvents:
    """Reads the events of `jail` until `close`.

    `on_mounted` is called once the FUSE root is mounted, possibly more than once.  `on_listener` receives the seccomp
    notification descriptor.
    """

    def __init__(
        self, jail: TreeJail, on_mounted: Callable[[TreeJail], None], on_listener: Callable[[int, TreeJail], None]
    ) -> None:
        self._jail = jail
        self._on_mounted = on_mounted
        self._on_listener = on_listener
        self._others: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
        self.dumps: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
        """Events about dumps, and the final "gone"."""
        asyncio.get_running_loop().add_reader(jail.fileno(), self._read)

    async def next(self) -> dict[str, Any]:
        """Return the next event that is not about a dump.  The last one is "gone"."""
        return await self._others.get()

    async def expect(self, wanted: str, timeout_s: float) -> dict[str, Any]:
        """Return the next event, which must be of type `wanted`.  Raises MosixError, TimeoutError."""
        async with asyncio.timeout(timeout_s):
            event = await self.next()
        if event["ev"] != wanted:
            raise failure_of(event, "restore-failed")
        return event

    def close(self) -> None:
        """Stop reading.  Idempotent."""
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
            is_dump = event["ev"] in _DUMP_EVENTS or event.get("op") == "dump"
            (self.dumps if is_dump else self._others).put_nowait(event)
        if self._jail.mounted:
            self._on_mounted(self._jail)
