"""Finds out whether a program without hooks, as one of Go, looks for home's other processes or terminals.

No mount can cover a name that the jail's /proc or /dev/pts lacks.  In a C library the hooks notice such a lookup.  For
a program that makes its system calls itself, the filter intercepts them instead: see `syscall_table.LOOKUPS`.
"""

from __future__ import annotations

import os
import re
from typing import Final

from migrated.core.syscall_table import LOOKUPS
from migrated.jail.process_files import cover_process_files
from migrated.jail.served_paths import PROCESS_FILES
from migrated.linux.seccomp_notify import OPENAT, InterceptedCall

_NUMBERED: Final = re.compile(r"/(proc|dev/pts)(/\d+(?=/|$)|$)")
_OWN_FILES: Final = tuple(f"/proc/self/{name}" for name in PROCESS_FILES)
_AT_FDCWD, _PATH_BYTES = -100, 4096


def is_unhooked_lookup(call: InterceptedCall) -> bool:
    """Whether the filter would intercept this call for its address alone."""
    return call.number in LOOKUPS and not call.address >> 32


def path_of_home(call: InterceptedCall) -> str:
    """The process or terminal that the jail lacks, or the list of them that the call opens; else empty.  May block."""
    try:
        with open(f"/proc/{call.tid}/mem", "rb", buffering=0) as memory:
            path = os.fsdecode(os.pread(memory.fileno(), _PATH_BYTES, call.words[1]).partition(b"\0")[0])
        if path and not path.startswith("/"):
            start = "cwd" if call.integer(0) == _AT_FDCWD else f"fd/{call.integer(0)}"
            path = os.path.join(os.readlink(f"/proc/{call.tid}/{start}"), path)
        if path.startswith(_OWN_FILES):
            cover_process_files(call.tid)  # no hook has done that at the program's start
    except (OSError, OverflowError):
        return ""  # the kernel reports the error
    if (found := _NUMBERED.match(os.path.normpath(path))) is None:
        return ""
    may_list = call.number == OPENAT and not call.integer(2) & os.O_PATH
    needs_home = not os.path.lexists(f"/proc/{call.tid}/root{found[0]}") if found[2] else may_list
    return found[0] if needs_home else ""
