"""Who else has the pipes of a process: whether others read what it reads, and whether it is given packets.

Reads the descriptors of every process of this machine, which takes some ms: only for a process about to move.
"""

from __future__ import annotations

import contextlib
import os

from migrated.linux.cached_stat import quiet_stat
from migrated.probe.fds import open_flags
from migrated.probe.tree import PIPES, Survey

OtherEnds = list[tuple[int, int]]
"""PID and flags of each descriptor."""


def flags_elsewhere(found: Survey) -> dict[str, OtherEnds]:
    """The descriptors that others have, by the key of each pipe, FIFO or socket that the family reads from."""
    read = [
        entry
        for _, entry in found.relayed
        if entry.kind == "unix" or (entry.kind in PIPES and entry.access != os.O_WRONLY)
    ]
    keys = {entry.target: entry for entry in read}
    family = {one.facts.pid for one in found.everyone}
    flags: dict[str, OtherEnds] = {entry.key: [] for entry in read}
    for name in os.listdir("/proc") if keys else ():
        if not name.isdigit() or int(name) in family:
            continue
        with contextlib.suppress(OSError):  # gone meanwhile, or a kernel thread
            for number in os.listdir(f"/proc/{name}/fd"):
                with contextlib.suppress(OSError):
                    entry = keys.get(os.readlink(f"/proc/{name}/fd/{number}"))
                    if entry is not None and quiet_stat(f"/proc/{name}/fd/{number}").st_ino == entry.inode:
                        flags[entry.key].append((int(name), open_flags(int(name), number)))
    return flags
