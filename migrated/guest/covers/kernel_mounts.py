"""Covers a jail's /dev, /sys and /proc, so that a guest is recalled at any path there that its host cannot serve.

/dev and /sys each get a RecallMount.  /proc must stay, for the directories of processes.  Each of its other entries is
covered by a *stand-in*, an inode of the same type in the RecallMount on /dev.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable
from pathlib import Path
from typing import Final

from migrated.guest.covers.recall_mount import Enter, RecallMount, in_jail
from migrated.jail.served_paths import SERVED, needs_home
from migrated.linux import fs_syscalls

_STAND_INS: Final = {
    stat.S_IFDIR: "/dev/.proc-directory",
    stat.S_IFREG: "/dev/.proc-file",
    stat.S_IFLNK: "/dev/.proc-link",
}


def proc_covers() -> dict[str, str]:
    """The entries of this kernel's /proc that a guest may not use, each with its stand-in.  Raises OSError."""
    paths = filter(needs_home, (f"/proc/{name}" for name in os.listdir("/proc")))
    return {path: _STAND_INS.get(stat.S_IFMT(os.lstat(path).st_mode), _STAND_INS[stat.S_IFREG]) for path in paths}


class KernelMounts:
    """The covers of one jail.  Needs a running loop."""

    def __init__(self, on_enter: Enter) -> None:
        def enter(tid: int, end: Callable[[int], None], path: str) -> None:
            on_enter(tid, end, "a part of /proc" if path.startswith(tuple(_STAND_INS.values())) else path)

        self._dev, self._sys = RecallMount(enter), RecallMount(enter)

    async def cover(self, init_pid: int, *, has_proc: bool) -> None:
        """Cover the jail of `init_pid`.  Without `has_proc`, each job applies `proc_covers`.  Raises OSError."""
        stand_ins = {Path(path): kind for kind, path in _STAND_INS.items()}
        cover_dev = self._dev.prepare(Path("/dev"), SERVED["/dev"], stand_ins)
        cover_sys = self._sys.prepare(Path("/sys"), SERVED["/sys"])
        covers = proc_covers() if has_proc else {}

        def mount() -> None:
            cover_dev()
            if os.path.isdir("/sys"):
                cover_sys()
            for path, stand_in in covers.items():
                tree = fs_syscalls.clone_tree(stand_in, follows=False)
                try:
                    fs_syscalls.attach_tree(tree, path)
                finally:
                    os.close(tree)

        await in_jail(init_pid, mount)

    def close(self) -> None:
        """Stop serving them.  Idempotent."""
        self._dev.close()
        self._sys.close()
