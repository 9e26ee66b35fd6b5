"""The exclusive control of a placed process: by ptrace while it is held, and by the per-process lock afterwards."""

import asyncio
import contextlib
from pathlib import Path
from typing import Final

from migrated.deputy.process_lock import JobLock, ProcessLock, ProcessLocked
from omprotocol.timeouts import scaled

_TIMEOUT_S: Final = scaled(30.0)
_POLL_S: Final = 0.02


class PlacedLock(JobLock):
    """No other shim can take a traced process.  So most jobs never need the lock's file, which `take` creates.

    Until then the record of effects is in memory: a held process dies with the placer, and nobody else reads it.
    """

    def __init__(self) -> None:
        self.fd = -1
        self._taken: ProcessLock | None = None
        self._had_effect = False

    async def take(self, directory: Path, pid: int) -> None:
        """Before the process is detached.  Raises TimeoutError, OSError.

        Another shim may hold the lock for a moment, to credit CPU time or to find that an ancestor cannot move.
        """
        async with asyncio.timeout(_TIMEOUT_S):
            while self._taken is None:
                with contextlib.suppress(ProcessLocked):
                    self._taken = ProcessLock.take(directory, pid)
                    break
                await asyncio.sleep(_POLL_S)
        self.fd = self._taken.fd
        if self._had_effect:
            self._taken.effect()

    @property
    def is_taken(self) -> bool:
        """Whether the process's directory and journal record are this shim's."""
        return self._taken is not None

    @property
    def had_effect(self) -> bool:
        return self._had_effect

    def effect(self) -> None:
        self._had_effect = True
        if self._taken is not None:
            self._taken.effect()

    def forget_effects(self) -> None:
        self._had_effect = False
        if self._taken is not None:
            self._taken.forget_effects()

    def release(self) -> None:
        if self._taken is not None:
            self._taken.release()
            self._taken, self.fd = None, -1
