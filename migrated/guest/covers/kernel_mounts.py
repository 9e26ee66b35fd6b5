"""Covers a jail's /dev, /sys and /proc, so that home decides about any path there that the host cannot serve.

/dev and /sys each get a mount of HomePaths.  /proc must stay, for the directories of processes.  Each of its other
entries is covered by its *stand-in*, an inode of the same type below STAND_INS in the mount on /dev.  The paths that
the host serves are mounted again on top, where they cost no request.

No mount can cover a PID that the jail lacks; see examined_lookups.py.  A home shim of an earlier release answers no
questions, and recalls the process instead.
"""

from __future__ import annotations

import contextlib
import os
import stat
from pathlib import Path
from typing import Final

from migrated.guest.covers.home_paths import HomePaths
from migrated.guest.covers.recall_mount import Enter, in_jail
from migrated.jail.served_paths import PROCESS_FILES, SERVED, STAND_INS, needs_home
from migrated.linux import fs_syscalls

_TO_LAST_PID: Final = ("/proc/sys/kernel", "/proc/sys/kernel/ns_last_pid")
"""The subreaper writes this file before it forks CRIU."""


def proc_covers() -> dict[str, str]:
    """The entries of a jail's /proc that a guest may not use, each with its stand-in.  Raises OSError."""
    paths = filter(needs_home, (f"/proc/{name}" for name in os.listdir("/proc")))
    return {path: STAND_INS + path for path in (*paths, "/proc/1")}


class KernelMounts:
    """The covers of one jail.  Needs a running loop."""

    def __init__(self, on_enter: Enter) -> None:
        self._dev, self._sys = HomePaths(on_enter), HomePaths(on_enter)

    async def cover(self, init_pid: int, *, has_proc: bool) -> None:
        """Cover /dev and /sys in the jail of `init_pid`.  With `has_proc`, `cover_proc` follows.  Raises OSError."""
        of_processes = [f"/proc/self/{name}" for name in PROCESS_FILES]
        modes = dict.fromkeys(("", "/proc", "/proc/self"), stat.S_IFDIR | 0o555)
        modes |= {
            path: os.lstat(path).st_mode
            for path in (*proc_covers(), *of_processes, *(_TO_LAST_PID if has_proc else ()))
        }
        stand_ins = {Path(STAND_INS + path): mode for path, mode in modes.items()}
        cover_dev = self._dev.prepare(Path("/dev"), SERVED["/dev"], stand_ins)
        cover_sys = self._sys.prepare(Path("/sys"), SERVED["/sys"])

        def mount() -> None:
            cover_dev()
            if os.path.isdir("/sys"):
                cover_sys()

        await in_jail(init_pid, mount)

    async def cover_proc(self, init_pid: int) -> None:
        """After `cover`: apply `proc_covers`, which a job of a standing jail does itself.  Raises OSError."""
        covers = proc_covers() | {_TO_LAST_PID[-1]: _TO_LAST_PID[-1]}

        def mount() -> None:
            with contextlib.ExitStack() as opened:
                trees = {}
                for path, source in covers.items():
                    trees[path] = fs_syscalls.clone_tree(source, follows=False)
                    opened.callback(os.close, trees[path])
                for path, tree in trees.items():
                    fs_syscalls.attach_tree(tree, path)

        await in_jail(init_pid, mount)

    def close(self) -> None:
        """Stop serving them.  Idempotent."""
        self._dev.close()
        self._sys.close()
