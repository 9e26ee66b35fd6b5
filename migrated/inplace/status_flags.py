"""The flags of open files that fcntl(F_SETFL) changes, on the way home in place.

What the body has set away holds.  What it has left alone stays as it is at home, where others may have changed it.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
from collections.abc import Iterable
from typing import Final

from migrated.core.x86 import Call
from migrated.probe.fds import open_flags
from migrated.ptrace.process_state import OpenFile
from migrated.ptrace.tracee import InjectedCallFailed, Tracee

_SETTABLE: Final = os.O_APPEND | os.O_NONBLOCK | os.O_NOATIME
"""O_DIRECT, too, but for a pipe that is its packet mode, which the relays see to."""


def rightful_flags(departed: int, at_home: int, of_body: int) -> int:
    """Those that the body is to have: `departed` it left with, `at_home` the original's open file has now."""
    from_home = _SETTABLE & ~(departed ^ of_body)
    return of_body & ~from_home | at_home & from_home


def set_status_flags(main: Tracee, files: Iterable[OpenFile]) -> None:
    """Give the descriptors of the original, which are all in place, the flags of `files`.  Raises OSError."""
    for file in files:
        settable = _SETTABLE | (os.O_DIRECT if file.kind == "file" else 0)
        present = open_flags(main.tid, file.fd)
        if (present ^ file.flags) & settable:
            with contextlib.suppress(InjectedCallFailed):  # what home's disk refuses, it would have refused all along
                main.call(Call.FCNTL, file.fd, fcntl.F_SETFL, present & ~settable | file.flags & settable)
