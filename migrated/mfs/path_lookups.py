"""Looks up the paths that home has renamed or removed, so that the host's kernel corrects its cache."""

import asyncio
from collections.abc import Callable


class PathLookups:
    """Calls `look_up` for one path at a time, in a thread, and queues no path twice.

    Home can replace a file faster than a host looks it up.  The shim's other work must still find a thread.
    """

    def __init__(self, look_up: Callable[[bytes], bool]) -> None:
        self._look_up = look_up
        self._waiting: dict[bytes, None] = {}
        self._task: asyncio.Task[None] | None = None

    def add(self, path: bytes) -> None:
        """Have a lookup of the path begin after this call."""
        self._waiting[path] = None
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._run(), name="lookups")

    async def _run(self) -> None:
        while self._waiting:
            paths, self._waiting = self._waiting, {}
            await asyncio.to_thread(list, map(self._look_up, paths))
