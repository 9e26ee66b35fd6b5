"""Temporary suspension of processes when memory is short, with one shim per process (suspend_main.py).

The shim resumes its process on time even if the daemon dies.  If the shim is killed, this module resumes the process.
"""

from __future__ import annotations

import asyncio
import logging
from pathlib import Path

import msgspec

from migrated.daemon.suspend_main import SuspendSpec, resume_from_record
from migrated.linux.spawn import Shims
from migrated.probe.status import read_facts
from omprotocol.errors import MosixError

_log = logging.getLogger(__name__)


class Suspensions:
    """The processes that this daemon has suspended.  Their records are kept below `run_dir`."""

    def __init__(self, run_dir: Path, shims: Shims) -> None:
        self._directory = run_dir / "held"
        self._shims = shims
        self._shim_of: dict[int, int] = {}
        self._resumed: dict[int, asyncio.Event] = {}

    async def suspend(self, pid: int, seconds: float) -> None:
        """Suspend a local process, without its parent noticing, and return when it resumes.

        It resumes after `seconds`, or earlier on `resume`.  Raises MosixError if it cannot be suspended; it then keeps
        running.
        """
        record = self._directory / str(pid)
        spec = SuspendSpec(pid, read_facts(pid).start_ticks, seconds, str(record))
        ended = self._resumed[pid] = asyncio.Event()
        try:
            self._shim_of[pid] = int(await self._shims.start("hold", msgspec.json.encode(spec), ended.set))
            await ended.wait()
        finally:
            self._shim_of.pop(pid, None)
            if record.exists():  # the shim was killed
                await asyncio.to_thread(_resume_or_log, record)
            del self._resumed[pid]

    def shim_of(self, pid: int) -> int:
        """Return the PID of the shim that keeps `pid` suspended, or 0 if it is not suspended."""
        return self._shim_of.get(pid, 0)

    async def resume(self, pid: int) -> None:
        """Resume a process and wait until it runs.  Does nothing if it is not suspended."""
        shim, resumed = self._shim_of.get(pid), self._resumed.get(pid)
        if shim is not None and resumed is not None:
            self._shims.terminate(shim)
            await resumed.wait()

    async def resume_leftovers(self) -> None:
        """Resume all processes that an earlier daemon suspended."""
        for record in self._directory.glob("*"):
            await asyncio.to_thread(_resume_or_log, record)


def _resume_or_log(record: Path) -> None:
    try:
        resume_from_record(record)
    except (MosixError, OSError, ValueError, KeyError, TypeError) as error:
        _log.error("process.not_let_go", extra={"record": str(record), "why": str(error)})
