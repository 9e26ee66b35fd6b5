"""A lock with which logind refuses to suspend the machine.  Source: systemd-inhibit(1)."""

from __future__ import annotations

import asyncio
import contextlib
from asyncio.subprocess import PIPE, Process
from typing import Final

from omprotocol.timeouts import scaled

_COMMAND: Final = (
    "systemd-inhibit",
    "--what=sleep",
    "--mode=block",
    "--who=openMosix",
    "--why=Working for the cluster",
)
_HOLDER: Final = ("sh", "-c", "echo; read _")
"""Reports that the lock is held, and ends with its input.  So the lock does not outlive a daemon that is killed."""
_TIMEOUT_S = scaled(10.0)


class SleepInhibitor:
    """The lock.  The caller must call `release` in the end, also after an error."""

    def __init__(self) -> None:
        self._process: Process | None = None

    async def hold(self) -> None:
        """Take the lock, unless it is held already.  Raises OSError."""
        if self._process is not None and self._process.returncode is None:
            return
        await self.release()
        self._process = await asyncio.create_subprocess_exec(*_COMMAND, *_HOLDER, stdin=PIPE, stdout=PIPE, stderr=PIPE)
        assert self._process.stdout is not None
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                if not await self._process.stdout.readline():
                    _, complaint = await self._process.communicate()
                    raise OSError(complaint.decode(errors="replace").strip())
        except TimeoutError:
            raise TimeoutError("logind does not answer") from None

    async def release(self) -> None:
        """Give up the lock, if it is held."""
        process, self._process = self._process, None
        if process is not None:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            assert process.stdin is not None
            process.stdin.close()
            await process.wait()
