"""Who else reads the terminal of a process that moves.

The client of tmux (or screen) gives its terminal to the server, which reads it from a session of its own.  What is
typed would go after the client, and be lost.  Looks at every process of this machine, which takes some ms.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Collection

from migrated.linux.cached_stat import stat_cached
from migrated.linux.spawn import SHIM_NAMES
from migrated.probe.blocked_reads import OWN_TERMINAL, wanted_bytes
from migrated.probe.status import ProcessFacts, ProcessVanished, children, read_facts
from migrated.probe.tree import Survey


def reader_elsewhere(found: Survey) -> int | None:
    """A process of another session that waits for input from a terminal that the family is to take along."""
    terminals = {entry.target for _, entry in found.relayed if entry.kind == "tty"}
    if not terminals:
        return None
    sessions = {one.facts.sid for one in found.all_processes}
    for pid in (int(name) for name in os.listdir("/proc") if name.isdigit()):
        with contextlib.suppress(OSError, ProcessVanished):
            numbers = [fd for fd in os.listdir(f"/proc/{pid}/fd") if os.readlink(f"/proc/{pid}/fd/{fd}") in terminals]
            if numbers and _is_stranger(read_facts(pid), sessions):
                status = stat_cached(f"/proc/{pid}/fd/{numbers[0]}")
                if wanted_bytes(pid, (status.st_dev, status.st_ino)):
                    return pid
    return None


def has_pager(terminal: int, family: Collection[int]) -> bool:
    """Whether another process of the family's job has opened its terminal, our descriptor, besides what it has for
    input, output and errors.  Shells do, too, but they have children.
    """
    devices = {os.fstat(terminal).st_rdev, OWN_TERMINAL}
    groups = {_group_of(pid) for pid in family} - {None}
    for pid in (int(name) for name in os.listdir("/proc") if name.isdigit()):
        with contextlib.suppress(OSError, ProcessVanished):
            if _group_of(pid) in groups and pid not in family and not children(pid):
                further = (fd for fd in os.listdir(f"/proc/{pid}/fd") if int(fd) > 2)
                if any(stat_cached(f"/proc/{pid}/fd/{fd}").st_rdev in devices for fd in further):
                    return True
    return False


def _group_of(pid: int) -> int | None:
    with contextlib.suppress(ProcessLookupError):
        return os.getpgid(pid)
    return None


def _is_stranger(facts: ProcessFacts, sessions: set[int]) -> bool:
    """A home shim is none: it reads for a job of that terminal that is away."""
    return facts.sid not in sessions and (facts.uid, facts.comm) != (0, SHIM_NAMES["home"])
