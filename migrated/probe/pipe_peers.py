"""Finds the other processes that hold a tree's pipes, to tell whether they read from them too or write packets.

Reads the descriptors of every process on this machine, which takes milliseconds: use it sparingly.
"""

import contextlib
import os
import signal

from migrated.core.errors import ProcessGone
from migrated.linux.cached_stat import stat_cached
from migrated.probe.blocked_reads import wanted_bytes
from migrated.probe.fds import open_flags
from migrated.probe.maps import read_status
from migrated.probe.other_holders import descriptors_elsewhere, identity
from migrated.probe.tree import PIPES, Survey

OtherEnds = list[tuple[int, int]]
"""The PID and open flags of each descriptor outside the tree."""
_FAULTS = sum(1 << signo - 1 for signo in (signal.SIGILL, signal.SIGBUS, signal.SIGFPE, signal.SIGSEGV))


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


def is_only_awaited(pids: set[int], link: str) -> bool:
    """Whether all who hold this pipe, apart from `pids`, are readers that can do nothing until it has data.

    Such a reader is blocked in a read of it, with no second thread, and no handler that could end the wait.
    """
    try:
        return all(_only_awaits(pid, number) for _, (pid, number) in descriptors_elsewhere(pids, {link}))
    except OSError, ProcessGone:  # a holder that has just closed it has not been waiting
        return False


def _only_awaits(pid: int, number: int) -> bool:
    status = read_status(pid)
    if open_flags(pid, number) & os.O_ACCMODE or status["Threads"] != "1" or int(status["SigCgt"], 16) & ~_FAULTS:
        return False
    return wanted_bytes(pid, identity(f"/proc/{pid}/fd/{number}"), with_polls=False) > 0
