"""Reads a jail's events in the event loop and queues those about dumps apart from the rest."""

import asyncio
import logging
import os
from collections import deque
from collections.abc import Callable

from migrated.jail.interface import TreeJail
from migrated.jail.messages import (
    BodyDumped,
    DumpFailed,
    JailEvent,
    JailFailure,
    JailGone,
    LastId,
    ListenerOpened,
    ReportLastId,
    RequestRefused,
    tag_of,
)
from omprotocol.errors import MosixError
from omprotocol.reason import Reason

_log = logging.getLogger(__name__)


def failure_of(event: JailEvent, code: str) -> MosixError:
    """The error `code` for an event that came instead of the wanted one.  Logs what CRIU has logged."""
    if not isinstance(event, JailFailure):
        return MosixError(code, tag_of(event))
    if event.log:
        _log.warning("criu.failed", extra={"lines": " | ".join(event.log)})
    return MosixError(code, event.message or tag_of(event)).because(*map(Reason.from_wire, event.causes))


class JailEventQueue:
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
        self._others: asyncio.Queue[JailEvent] = asyncio.Queue()
        self._dumps: asyncio.Queue[JailEvent] = asyncio.Queue()
        self._last_ids: deque[asyncio.Future[int] | None] = deque()
        asyncio.get_running_loop().add_reader(jail.fileno(), self._read)

    async def next(self) -> JailEvent:
        """Return the next event that is not about a dump.  The last one is `JailGone`."""
        return await self._others.get()

    async def expect(self, wanted: type[JailEvent]) -> None:
        """Take the next event, which must be of this type.  Raises MosixError."""
        event = await self.next()
        if not isinstance(event, wanted):
            raise failure_of(event, "restore-failed")

    def ask_last_id(self, answer: asyncio.Future[int] | None) -> None:
        """Ask for the jail's newest id.  Without `answer`, it comes as a LastId event.  Raises MosixError."""
        self._jail.request(ReportLastId())
        self._last_ids.append(answer)

    async def dumped(self, name: str) -> None:
        """Wait for the end of this dump, and skip the results of earlier ones.  Raises MosixError if it has failed."""
        event = await self._dumps.get()
        while isinstance(event, BodyDumped | DumpFailed) and event.name != name:
            event = await self._dumps.get()
        if not isinstance(event, BodyDumped):
            raise failure_of(event, "dump-failed")

    def close(self) -> None:
        """Stop reading.  Idempotent."""
        asyncio.get_running_loop().remove_reader(self._jail.fileno())

    def _read(self) -> None:
        while True:
            try:
                event, fds = self._jail.next_event(timeout_s=0.0)
            except MosixError as error:
                if error.code != "timeout":
                    self.close()
                    self._others.put_nowait(JailGone(error.message))
                    self._dumps.put_nowait(JailGone(error.message))
                break
            match event:
                case ListenerOpened():
                    self._on_listener(fds.pop(), self._jail)
                case BodyDumped() | DumpFailed() | RequestRefused(op="dump"):
                    self._dumps.put_nowait(event)
                case LastId(value=value) if self._last_ids and (answer := self._last_ids.popleft()) is not None:
                    if not answer.done():
                        answer.set_result(value)
                case _:
                    self._others.put_nowait(event)
            for fd in fds:
                os.close(fd)
        if self._jail.mounted:
            self._on_mounted(self._jail)
