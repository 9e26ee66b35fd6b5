"""Finds other processes that read the terminal of a process that moves.

A tmux or screen client passes its terminal to the server, which reads it from another session.  If the client moved,
input would be relayed to it and lost.  The search scans all processes, which takes a few milliseconds.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Collection

from migrated.linux.cached_stat import stat_cached
from migrated.linux.spawn import SHIM_NAMES
from migrated.probe.blocked_reads import OWN_TERMINAL, wanted_bytes
from migrated.probe.status import ProcessStatus, ProcessVanished, children, read_facts
from migrated.probe.tree import Survey


def reader_elsewhere(found: Survey) -> int | None:
    """A process of another session that is blocked reading a terminal that would be relayed, or None."""
    terminals = {entry.target for _, entry in found.relayed if entry.kind == "tty"}
    if not terminals:
        return None
    sessions = {one.facts.sid for one in found.all_processes}
    for pid in (int(name) for name in os.listdir("/proc") if name.isdigit()):
        with contextlib.suppress(OSError, ProcessVanished):
            numbers = [fd for fd in os.listdir(f"/proc/{pid}/fd") if os.readlink(f"/proc/{pid}/fd/{fd}") in terminals]
            if numbers and _is_outside(read_facts(pid), sessions):
                status = stat_cached(f"/proc/{pid}/fd/{numbers[0]}")
                if wanted_bytes(pid, (status.st_dev, status.st_ino)):
                    return pid
    return None


def has_pager(terminal: int, job_pids: Collection[int]) -> bool:
    """Whether another process of the job has opened `terminal` at a descriptor above 2, as pagers do.

    Shells do that too, so processes with children do not count.
    """
    devices = {os.fstat(terminal).st_rdev, OWN_TERMINAL}
    groups = {_group_of(pid) for pid in job_pids} - {None}
    for pid in (int(name) for name in os.listdir("/proc") if name.isdigit()):
        with contextlib.suppress(OSError, ProcessVanished):
            if _group_of(pid) in groups and pid not in job_pids and not children(pid):
                further = (fd for fd in os.listdir(f"/proc/{pid}/fd") if int(fd) > 2)
                if any(stat_cached(f"/proc/{pid}/fd/{fd}").st_rdev in devices for fd in further):
                    return True
    return False


def _group_of(pid: int) -> int | None:
    with contextlib.suppress(ProcessLookupError):
        return os.getpgid(pid)
    return None


def _is_outside(facts: ProcessStatus, sessions: set[int]) -> bool:
    """Whether the process is outside `sessions`.  A home shim does not count: it reads for a job that is away."""
    return facts.sid not in sessions and (facts.uid, facts.comm) != (0, SHIM_NAMES["home"])
