"""Writes a notice to the controlling terminal of a process, even if all its descriptors are redirected."""

import logging
import os
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.probe.status import stat_fields
from omprotocol.printable_text import printable
from omprotocol.reason import as_utf8

_log = logging.getLogger(__name__)
_PTS_MAJOR: Final = 136


def as_notice(text: str) -> bytes:
    """A line of its own, also on a terminal in raw mode."""
    return f"\r\nopenMosix: {printable(as_utf8(text))}\r\n".encode()


def tell_terminal(pid: int, text: str) -> None:
    """Does nothing if the process has no terminal.  Never blocks.  A failure is logged."""
    if path := _path(pid):
        try:
            with open(os.open(path, os.O_WRONLY | os.O_NOCTTY | os.O_NONBLOCK), "wb", buffering=0) as file:
                os.write(file.fileno(), as_notice(text))
        except OSError as error:  # it has been hung up, or its output is stopped
            _log.warning("notice.not_shown", extra={"pid": pid, "why": str(error)})


def _path(pid: int) -> str:
    """The controlling terminal, or "".  It is read anew, since the number of a closed one goes to the next user."""
    try:
        device = stat_fields(pid).tty_nr & 0xFFFFFFFF
    except ProcessGone:
        return ""
    major, minor = os.major(device), os.minor(device)
    return f"/dev/pts/{minor}" if major == _PTS_MAJOR else f"/dev/char/{major}:{minor}" if device else ""
