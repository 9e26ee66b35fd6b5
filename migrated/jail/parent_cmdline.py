"""The guest finds name and command line of its parent in /proc, as programs do that want to know their shell.

The shepherd has the parent's PID.  Its two files are covered in the jail only: for the host it stays what it is.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from migrated.linux import syscalls

_FILES: Final = ("comm", "cmdline")
_MOST_BYTES: Final = 4096


def read_names(pid: int, uid: int) -> dict[str, bytes]:
    """At home: these files of the parent; nothing when it is gone, init, or not a process of the guest's user."""
    with contextlib.suppress(OSError):
        if pid > 1 and os.stat(f"/proc/{pid}").st_uid == uid:
            return {name: Path(f"/proc/{pid}/{name}").read_bytes()[:_MOST_BYTES] for name in _FILES}
    return {}


def show_names(names: Mapping[str, bytes], work_dir: str) -> None:
    """In the jail: have /proc show them for the calling process.  Raises OSError."""
    if not names:
        return
    # A sandbox of the guest's may mount a /proc of its own only while there is one of which nothing is covered.
    whole = os.path.join(work_dir, "proc")
    os.mkdir(whole)
    syscalls.mount("proc", whole, "proc", syscalls.MS_NOSUID | syscalls.MS_NODEV | syscalls.MS_NOEXEC)
    for name in names.keys() & _FILES:
        cover = Path(work_dir, name)
        cover.write_bytes(names[name])
        syscalls.mount(str(cover), f"/proc/self/{name}", None, syscalls.MS_BIND)
