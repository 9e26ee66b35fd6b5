"""Terminals after a homecoming: what a program has noted of the relay's modes away must not stay on home's terminal.

Programs read the modes of their terminal and set them again when they are done: a shell at each prompt, an editor at
its end.  Noted away and set at home, they would switch off keys and line ends there (see shim.terminal).  No kernel
tells of that, so the terminals of processes that have come home are looked at, for as long as they exist.  Works in
the daemon's loop: a look takes microseconds and keeps nothing open.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import termios

from migrated.relay.termios import EXTPROC, home_state, read_state, write_modes
from omprotocol.errors import MosixError

_LOOK_S = 0.1
_PLAIN = [0, termios.OPOST | termios.ONLCR, 0, 0]
_LOCAL = 3


class TerminalCare:
    """One per daemon."""

    def __init__(self) -> None:
        self._paths: set[str] = set()
        self._more = asyncio.Event()

    def add(self, path: str) -> None:
        """Look after this pseudo terminal from now on."""
        if path.startswith("/dev/pts/"):
            self._paths.add(path)
            self._more.set()

    async def run(self) -> None:
        """Until cancelled; sleeps while there is no terminal."""
        while True:
            self._paths = {path for path in self._paths if _put_right(path)}
            if not self._paths:
                self._more.clear()
                await self._more.wait()
            await asyncio.sleep(_LOOK_S)


def _put_right(path: str) -> bool:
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
