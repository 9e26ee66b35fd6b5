"""A lock with which logind refuses to suspend the machine.  Source: systemd-inhibit(1)."""

import asyncio
import contextlib
import socket
from asyncio.subprocess import Process
from typing import Final

from omprotocol.timeouts import scaled

_COMMAND: Final = (
    "systemd-inhibit",
    "--what=sleep",
    "--mode=block",
    "--who=openMosix",
    "--why=Working for the cluster",
)
_HELD: Final = "<held>"
_HOLDER: Final = ("sh", "-c", f"printf '{_HELD}'; read _")
"""Reports that the lock is held, and ends with its input.  So the lock does not outlive a daemon that is killed."""
_TIMEOUT_S = scaled(10.0)


class SleepInhibitor:
    """The lock.  The caller must call `release` in the end, also after an error."""

    def __init__(self) -> None:
        self._process: Process | None = None
        self._channel: socket.socket | None = None

    async def hold(self) -> None:
        """Take the lock, unless it is held already.  Raises OSError."""
        if self._process is not None and self._process.returncode is None:
            return
        await self.release()
        # No PIPE: if the start is cancelled, asyncio waits for the end of its pipes, which the holder keeps open.
        self._channel, theirs = socket.socketpair()
        self._channel.setblocking(False)
        with theirs:
            fd = theirs.fileno()
            self._process = await asyncio.create_subprocess_exec(*_COMMAND, *_HOLDER, stdin=fd, stdout=fd, stderr=fd)
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                await _read_until_held(self._channel)
        except TimeoutError:
            raise TimeoutError("logind does not answer") from None

    async def release(self) -> None:
        """Give up the lock, if it is held."""
        if self._channel is not None:
            self._channel.close()
        if self._process is not None:
            with contextlib.suppress(ProcessLookupError):
                self._process.kill()
            await self._process.wait()  # if this is cancelled, the next call waits
            self._process = None


async def _read_until_held(channel: socket.socket) -> None:
    """Raises OSError with the output of systemd-inhibit, if that ends first."""
    output = b""
    while _HELD.encode() not in output:
        if not (more := await asyncio.get_running_loop().sock_recv(channel, 4096)):
            raise OSError(output.decode(errors="replace").strip())
        output += more
