"""Finds the other processes that hold a tree's pipes, to tell whether they read from them too or write packets.

Reads the descriptors of every process on this machine, which takes milliseconds: use it only right before a move.
"""

from __future__ import annotations

import contextlib
import os

from migrated.linux.cached_stat import stat_cached
from migrated.probe.fds import open_flags
from migrated.probe.tree import PIPES, Survey

OtherEnds = list[tuple[int, int]]
"""The PID and open flags of each descriptor outside the tree."""


def flags_elsewhere(found: Survey) -> dict[str, OtherEnds]:
    """Find the outside holders of each relayed pipe, FIFO or unix socket that the tree reads from.

    Returns the PID and open flags of their descriptors, by `Descriptor.key`.
    """
    read = [
        entry
        for _, entry in found.relayed
        if entry.kind == "unix" or (entry.kind in PIPES and entry.access != os.O_WRONLY)
    ]
    keys = {entry.target: entry for entry in read}
    tree_pids = {one.facts.pid for one in found.all_processes}
    flags: dict[str, OtherEnds] = {entry.key: [] for entry in read}
    for name in os.listdir("/proc") if keys else ():
        if not name.isdigit() or int(name) in tree_pids:
            continue
        with contextlib.suppress(OSError):  # gone meanwhile, or a kernel thread
            for number in os.listdir(f"/proc/{name}/fd"):
                with contextlib.suppress(OSError):
                    entry = keys.get(os.readlink(f"/proc/{name}/fd/{number}"))
                    if entry is not None and stat_cached(f"/proc/{name}/fd/{number}").st_ino == entry.inode:
                        flags[entry.key].append((int(name), open_flags(int(name), number)))
    return flags
