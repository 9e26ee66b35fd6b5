"""Processes that are suspended for a while because memory is short, each by a shim of its own.

Whatever becomes of the daemon, its shim lets a process go on in time; what a killed shim left is put right here.
"""

from __future__ import annotations

import asyncio
import logging
from pathlib import Path

import msgspec

from migrated.daemon.suspend_main import HoldSpec, let_go
from migrated.linux.spawn import Shims
from migrated.probe.status import read_facts
from omprotocol.errors import MosixError

_log = logging.getLogger(__name__)


class Holds:
    """One per daemon; records are kept below `run_dir`."""

    def __init__(self, run_dir: Path, shims: Shims) -> None:
        self._directory = run_dir / "held"
        self._shims = shims
        self._shim_of: dict[int, int] = {}
        self._going_on: dict[int, asyncio.Event] = {}

    async def hold(self, pid: int, seconds: float) -> None:
        """Suspend a process of this node, unnoticed by its parent, and return when it goes on: after `seconds`, or
        sooner when somebody lets it go.  Raises MosixError when it cannot be suspended; then it runs on.
        """
        record = self._directory / str(pid)
        spec = HoldSpec(pid, read_facts(pid).start_ticks, seconds, str(record))
        ended = self._going_on[pid] = asyncio.Event()
        try:
            self._shim_of[pid] = int(await self._shims.start("hold", msgspec.json.encode(spec), ended.set))
            await ended.wait()
        finally:
            self._shim_of.pop(pid, None)
            if record.exists():  # the shim was killed
                await asyncio.to_thread(_put_right, record)
            del self._going_on[pid]

    def shim_of(self, pid: int) -> int:
        """The PID of the shim that holds a process; 0 when it is not suspended."""
        return self._shim_of.get(pid, 0)

    async def let_go(self, pid: int) -> None:
        """Let a process go on, and return when it does.  Harmless when it is not suspended."""
        shim, going_on = self._shim_of.get(pid), self._going_on.get(pid)
        if shim is not None and going_on is not None:
            self._shims.terminate(shim)
            await going_on.wait()

    async def put_right(self) -> None:
        """Let go whatever an earlier daemon has suspended."""
        for record in self._directory.glob("*"):
            await asyncio.to_thread(_put_right, record)


def _put_right(record: Path) -> None:
    try:
        let_go(record)
    except (MosixError, OSError, ValueError, KeyError, TypeError) as error:
        _log.error("process.not_let_go", extra={"record": str(record), "why": str(error)})
