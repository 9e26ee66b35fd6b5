"""Restores in place the file status flags that fcntl(F_SETFL) can change.

A flag that the body changed keeps the body's value.  Any other keeps home's, which another process may have changed.
"""

import contextlib
import fcntl
import os
from collections.abc import Callable, Iterable
from typing import Final

from migrated.core.x86 import Call
from migrated.probe.fds import open_flags
from migrated.ptrace.process_state import OpenFile
from migrated.ptrace.tracee import InjectedCallFailed, Tracee

_SETTABLE: Final = os.O_APPEND | os.O_NONBLOCK | os.O_NOATIME
"""O_DIRECT is settable too, but on a pipe it means packet mode, which the relays handle."""


def merged_flags(departed: int, at_home: int, of_body: int) -> int:
    """Merge the body's flags with home's.  `departed`: the flags when it left; `at_home`: the deputy's flags now."""
    from_home = _SETTABLE & ~(departed ^ of_body)
    return of_body & ~from_home | at_home & from_home


def set_status_flags(main: Tracee, files: Iterable[OpenFile], before_change: Callable[[int], None]) -> None:
    """Set the status flags of `files` on the deputy's descriptors, which must all be in place.  Raises OSError.

    `before_change` gets the number of each descriptor whose flags differ.
    """
    for file in files:
        settable = _SETTABLE | (os.O_DIRECT if file.kind == "file" else 0)
        present = open_flags(main.tid, file.fd)
        if (present ^ file.flags) & settable:
            before_change(file.fd)
            with contextlib.suppress(InjectedCallFailed):  # home's file system would have refused this flag anyway
                main.call(Call.FCNTL, file.fd, fcntl.F_SETFL, present & ~settable | file.flags & settable)
