"""Removes the relay terminal's modes from home's terminal after a process has returned.

Programs save the terminal modes and set them again later: a shell at each prompt, an editor on exit.  Modes saved on a
host and set at home would disable special keys and line endings (see `migrated.relay.termios`).  The kernel reports no
such change, so these terminals are polled for as long as they exist.  This runs in the daemon's loop: a poll takes
microseconds and keeps nothing open.
"""

import asyncio
import contextlib
import os
import termios

from migrated.relay.termios import EXTPROC, home_state, read_state, write_modes
from migrated.resources.interface.daemon_side import DaemonSide
from migrated.wire.requests import MoveReport
from omprotocol.errors import MosixError

_POLL_S = 0.1
_PLAIN = [0, termios.OPOST | termios.ONLCR, 0, 0]
_LOCAL = 3


class TerminalModeRepair(DaemonSide):
    """Polls the terminals of processes that have returned.  One per daemon."""

    def __init__(self) -> None:
        self._paths: set[str] = set()
        self._more = asyncio.Event()

    def came_home(self, report: MoveReport) -> None:
        self.add(report.terminal)

    def add(self, path: str) -> None:
        """Poll this pseudo terminal from now on."""
        if path.startswith("/dev/pts/"):
            self._paths.add(path)
            self._more.set()

    async def run(self) -> None:
        """Poll until cancelled; sleeps while there is no terminal."""
        while True:
            self._paths = {path for path in self._paths if _repair_modes(path)}
            if not self._paths:
                self._more.clear()
                await self._more.wait()
            await asyncio.sleep(_POLL_S)


def _repair_modes(path: str) -> bool:
    """Take the relay's modes off the terminal; False when it is gone."""
    try:
        terminal = os.open(path, os.O_RDWR | os.O_NOCTTY | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError:
        return False
    try:
        with contextlib.suppress(MosixError, termios.error):
            state = read_state(terminal)
            if state.modes[_LOCAL] & EXTPROC:
                write_modes(terminal, home_state(state, _PLAIN))
    finally:
        os.close(terminal)
    return True
