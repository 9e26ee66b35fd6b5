"""Shows a notice on a job's terminal, even if all its descriptors are redirected."""

from __future__ import annotations

import logging
import os
from typing import Final

from migrated.home.state import HomeState
from migrated.probe.status import ProcessVanished, stat_fields
from omprotocol.printable_text import printable
from omprotocol.reason import as_utf8

_log = logging.getLogger(__name__)
_PTS_MAJOR: Final = 136


def show(home: HomeState, text: str) -> None:
    """Never blocks.  A failure is logged."""
    notice = f"\r\nopenMosix: {printable(as_utf8(text))}\r\n".encode()
    if (terminal := home.relays.terminal) is not None and terminal.sink is not None and not terminal.is_captured:
        terminal.sink.give(notice)  # so that it follows the job's own output
    elif path := _path(home.pid):
        try:
            with open(os.open(path, os.O_WRONLY | os.O_NOCTTY | os.O_NONBLOCK), "wb", buffering=0) as file:
                os.write(file.fileno(), notice)
        except OSError as error:  # it has been hung up, or its output is stopped
            _log.warning("notice.not_shown", extra={"pid": home.pid, "why": str(error)})


def _path(pid: int) -> str:
    """The controlling terminal, or "".  It is read anew, since the number of a closed one goes to the next user."""
    try:
        device = stat_fields(pid).tty_nr & 0xFFFFFFFF
    except ProcessVanished:
        return ""
    major, minor = os.major(device), os.minor(device)
    return f"/dev/pts/{minor}" if major == _PTS_MAJOR else f"/dev/char/{major}:{minor}" if device else ""
