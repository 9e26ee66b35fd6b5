"""Finds the other processes that hold a tree's pipes, to tell whether they read from them too or write packets.

Reads the descriptors of every process on this machine, which takes milliseconds: use it only right before a move.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator

from migrated.linux.cached_stat import stat_cached
from migrated.probe.fds import open_flags
from migrated.probe.other_holders import descriptors_elsewhere
from migrated.probe.tree import PIPES, Survey

OtherEnds = list[tuple[int, int]]
"""The PID and open flags of each descriptor outside the tree."""


def flags_elsewhere(found: Survey) -> dict[str, OtherEnds]:
    """Find the outside holders of each relayed pipe or unix socket that the tree reads from.

    Returns the PID and open flags of their descriptors, by `Descriptor.key`.  A child that the running tree has forked
    since `found` is not outside.
    """
    read = [
        entry
        for _, entry in found.relayed
        if entry.kind == "unix" or (entry.kind in PIPES and entry.access != os.O_WRONLY)
    ]
    keys = {entry.target: entry for entry in read}
    tree_pids = {one.facts.pid for one in found.all_processes}
    flags: dict[str, OtherEnds] = {entry.key: [] for entry in read}
    for link, (pid, number) in descriptors_elsewhere(tree_pids, set(keys)) if keys else ():
        with contextlib.suppress(OSError):  # closed meanwhile
            if stat_cached(f"/proc/{pid}/fd/{number}").st_ino == keys[link].inode:
                flags[keys[link].key].append((pid, open_flags(pid, number)))
    return flags


def ends_elsewhere(pids: set[int], link: str) -> Iterator[int]:
    """The open flags of each descriptor with this link in /proc, apart from those of `pids`."""
    for _, (pid, number) in descriptors_elsewhere(pids, {link}):
        with contextlib.suppress(OSError):  # closed meanwhile
            yield open_flags(pid, number)
