"""Temporary suspension of processes when memory is short, with one shim per process (suspend_main.py).

The shim resumes its process as soon as the daemon dies.  If the shim is killed, this module resumes the process.
"""

import asyncio
import logging
import os
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from migrated.daemon.suspend_main import SuspendSpec, resume_from_record
from migrated.linux.spawn import Shims
from migrated.probe.status import read_facts
from omprotocol.errors import MosixError

_log = logging.getLogger(__name__)


@dataclass
class _Suspension:
    shim: int = 0
    is_called_off: bool = False
    over: asyncio.Event = field(default_factory=asyncio.Event)


class Suspensions:
    """The processes that this daemon has suspended.  Their records are kept below `run_dir`."""

    def __init__(self, run_dir: Path, shims: Shims) -> None:
        self._directory = run_dir / "held"
        self._shims = shims
        self._away_dir = run_dir / "away"
        self._current: dict[int, _Suspension] = {}

    async def suspend(self, pid: int, seconds: float) -> None:
        """Suspend a local process, without its parent noticing, and return when it resumes.

        It resumes after `seconds`, or earlier on `resume`.  Raises MosixError if it cannot be suspended, as during a
        move; it then keeps running.
        """
        record, own = self._directory / str(pid), _Suspension()
        spec = SuspendSpec(
            pid, read_facts(pid).start_ticks, seconds, str(record), str(self._away_dir / str(pid)), os.getpid()
        )
        earlier, self._current[pid] = self._current.get(pid), own
        shim_ended = asyncio.Event()
        try:
            if earlier is not None:
                await self._end(earlier)
            own.shim = int(await self._shims.start("hold", msgspec.json.encode(spec), shim_ended.set))
            if own.is_called_off:
                self._shims.terminate(own.shim)
            await shim_ended.wait()
        finally:
            own.shim = 0
            if record.exists():  # the shim was killed
                await asyncio.to_thread(_resume_or_log, record)
            if self._current.get(pid) is own:
                del self._current[pid]
            own.over.set()

    def pids(self) -> frozenset[int]:
        """Return the processes that are suspended, or are about to be."""
        return frozenset(self._current)

    def shim_of(self, pid: int) -> int:
        """Return the PID of the shim that keeps `pid` suspended, or 0 if it is not suspended."""
        return self._current[pid].shim if pid in self._current else 0

    async def resume(self, pid: int) -> None:
        """Resume a process and wait until it runs, even if its shim is only starting.  Harmless for any other."""
        if pid in self._current:
            await self._end(self._current[pid])

    async def _end(self, suspension: _Suspension) -> None:
        suspension.is_called_off = True
        self._shims.terminate(suspension.shim)
        await suspension.over.wait()

    async def resume_leftovers(self) -> None:
        """Resume all processes that an earlier daemon suspended."""
        for record in self._directory.glob("*"):
            await asyncio.to_thread(_resume_or_log, record)


def _resume_or_log(record: Path) -> None:
    try:
        resume_from_record(record)
    except (MosixError, OSError, ValueError, KeyError, TypeError) as error:
        _log.error("process.not_let_go", extra={"record": str(record), "why": str(error)})
