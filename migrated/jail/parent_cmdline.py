"""Shows a guest the name and command line of its parent at home; programs read them to identify their shell.

In the jail, the subreaper has the parent's PID.  Its /proc/PID/comm and cmdline are covered by bind mounts, so the host
still sees the real ones.  That is used only if home or the host is of an earlier release, so home always sends the
names.  Otherwise home answers for the parent's whole directory (guest/covers/).
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from migrated.linux import syscalls

_FILES: Final = ("comm", "cmdline")
_MAX_BYTES: Final = 4096


def read_names(pid: int, uid: int) -> dict[str, bytes]:
    """Read comm and cmdline of the parent `pid`, at home.  Empty if it is gone, is init, or is not owned by `uid`."""
    with contextlib.suppress(OSError):
        if pid > 1 and os.stat(f"/proc/{pid}").st_uid == uid:
            return {name: Path(f"/proc/{pid}/{name}").read_bytes()[:_MAX_BYTES] for name in _FILES}
    return {}


def show_names(names: Mapping[str, bytes], work_dir: str) -> None:
    """Make the jail's /proc show `names` for the calling process.  Raises OSError."""
    if not names:
        return
    # The kernel lets a sandbox in the guest mount its own /proc only if a /proc with nothing covered exists.
    whole = os.path.join(work_dir, "proc")
    os.mkdir(whole)
    syscalls.mount("proc", whole, "proc", syscalls.MS_NOSUID | syscalls.MS_NODEV | syscalls.MS_NOEXEC)
    for name in names.keys() & _FILES:
        cover = Path(work_dir, name)
        cover.write_bytes(names[name])
        syscalls.mount(str(cover), f"/proc/self/{name}", None, syscalls.MS_BIND)
