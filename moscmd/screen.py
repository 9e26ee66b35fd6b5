"""Starts a command's full-screen display."""

import os
from collections.abc import Callable
lazy import curses

from omprotocol.errors import EXIT_USAGE, MosixError


def show(loop: Callable[[curses.window], int]) -> int:
    """Run `loop` on the terminal's screen, and return its exit status.  Raises MosixError."""
    os.environ.setdefault("ESCDELAY", "25")
    # A portable Python has its own ncurses, which looks only where that Python was installed.
    os.environ.setdefault("TERMINFO_DIRS", "/etc/terminfo:/lib/terminfo:/usr/share/terminfo")
    try:
        return curses.wrapper(loop)
    except curses.error as error:
        raise MosixError("terminal", f"this terminal cannot show it: {error}", EXIT_USAGE) from None
