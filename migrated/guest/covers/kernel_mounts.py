"""Covers a jail's /dev, /sys and /proc, so that home decides about any path there that the host cannot serve.

/dev and /sys each get a mount of HomePaths.  /proc must stay, for the directories of processes.  Each of its other
entries is covered by its *stand-in*, an inode of the same type below STAND_INS in the mount on /dev.  The paths that
the host serves are mounted again on top, where they cost no request.  The directories of the placeholder
ancestors are covered too by stand-ins.

No mount can cover a PID that the jail lacks; see examined_lookups.py.
"""

import contextlib
import os
import stat
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.core.reasons.staying import Why
from migrated.guest.covers.home_paths import HomePaths
from migrated.guest.covers.recall_mount import Enter, in_jail
from migrated.jail.served_paths import ANCESTORS, OWN_TERMINAL, PROCESS_FILES, SERVED, STAND_INS, needs_home
from migrated.linux import fs_syscalls
from migrated.linux.cached_stat import stat_cached
from migrated.probe.fds import read_descriptors
from omprotocol.reason import NO_REASON, Reason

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
        modes = dict.fromkeys(("", "/proc", "/proc/self", "/dev", *ANCESTORS), stat.S_IFDIR | 0o555)
        modes[OWN_TERMINAL] = stat.S_IFREG | 0o666  # the open of a device would make no request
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

    async def cover_proc(self, init_pid: int, own: Mapping[str, str]) -> None:
        """After `cover`: apply `proc_covers` and these, as a placed job does itself.  Raises OSError."""
        covers = {**proc_covers(), **own, _TO_LAST_PID[-1]: _TO_LAST_PID[-1]}

        def mount() -> None:
            with contextlib.ExitStack() as opened:
                _attach(_clone(covers, opened))

        await in_jail(init_pid, mount)

    def close(self) -> None:
        """Stop serving them.  Idempotent."""
        self._dev.close()
        self._sys.close()


def open_cover_reason(pids: Iterable[int]) -> Reason:
    """Why a guest cannot move on to a host: CRIU would open a file there before it is covered.  Empty if it can."""
    for pid in pids:
        with contextlib.suppress(ProcessGone, FileNotFoundError, ProcessLookupError):
            own = stat_cached(f"/proc/{pid}/root/proc").st_dev
            for entry in read_descriptors(pid):
                if entry.target.startswith("/proc/") and entry.device != own:
                    return Why.KERNEL_FILE(fd=entry.fd, path=entry.target)
    return NO_REASON


def _clone(covers: Mapping[str, str], opened: contextlib.ExitStack) -> dict[str, int]:
    trees = {}
    for path, source in covers.items():
        trees[path] = fs_syscalls.clone_tree(source, follows=False)
        opened.callback(os.close, trees[path])
    return trees


def _attach(trees: Mapping[str, int]) -> None:
    for path, tree in trees.items():
        with contextlib.suppress(FileNotFoundError):  # a process that has ended
            fs_syscalls.attach_tree(tree, path)
