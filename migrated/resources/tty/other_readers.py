"""Finds other processes that read the terminal of a process that moves.

A tmux or screen client passes its terminal to the server, which reads it from another session.  If the client moved,
input would be relayed to it and lost.  The search scans all processes, which takes a few milliseconds.
"""

import contextlib
import os
from collections.abc import Collection, Iterator

from migrated.core.errors import ProcessGone
from migrated.linux.cached_stat import stat_cached
from migrated.linux.process_title import is_helper
from migrated.probe.blocked_reads import OWN_TERMINAL, wanted_bytes
from migrated.probe.status import ProcessStatus, children_or_empty, parent_of, read_facts
from migrated.probe.tree import Survey


def reader_elsewhere(found: Survey) -> int | None:
    """A process of another session that is blocked reading a terminal that would be relayed, or None."""
    terminals = {entry.target for _, entry in found.relayed if entry.kind == "tty"}
    if not terminals:
        return None
    sessions = {one.facts.sid for one in found.all_processes}
    for pid in (int(name) for name in os.listdir("/proc") if name.isdigit()):
        with contextlib.suppress(OSError, ProcessGone):
            numbers = [fd for fd in os.listdir(f"/proc/{pid}/fd") if os.readlink(f"/proc/{pid}/fd/{fd}") in terminals]
            if numbers and _is_outside(read_facts(pid), sessions):
                status = stat_cached(f"/proc/{pid}/fd/{numbers[0]}")
                if wanted_bytes(pid, (status.st_dev, status.st_ino)):
                    return pid
    return None


def is_only_reader(terminal: int, job_pids: Collection[int]) -> bool:
    """Whether what is typed can be meant only for this job, or for whatever follows it.

    That is so if the job is alone in its process group.  It is also so if the job seems to read the terminal and no
    other process of the group does, apart from its ancestors.  At most one job then holds input that it has not asked
    for, so that input goes back in order.
    """
    devices = {os.fstat(terminal).st_rdev, OWN_TERMINAL}
    groups = {_group_of(pid) for pid in job_pids} - {None}
    own = {*job_pids, *(child for pid in job_pids for child in children_or_empty(pid))}
    others = {int(name) for name in os.listdir("/proc") if name.isdigit() and _group_of(int(name)) in groups} - own
    if not others:
        return True
    siblings = others.difference(*map(_ancestors, job_pids))
    return any(_may_read(pid, devices) for pid in job_pids) and not any(_may_read(pid, devices) for pid in siblings)


def _may_read(pid: int, devices: Collection[int]) -> bool:
    """Whether one of the devices is its standard input, or is open at a descriptor above 2, as in a pager."""
    with contextlib.suppress(OSError):  # it has ended
        numbers = set(os.listdir(f"/proc/{pid}/fd")) - {"1", "2"}
        return any(stat_cached(f"/proc/{pid}/fd/{fd}").st_rdev in devices for fd in numbers)
    return False


def _ancestors(pid: int) -> Iterator[int]:
    with contextlib.suppress(ProcessGone):
        while pid := parent_of(pid):
            yield pid


def _group_of(pid: int) -> int | None:
    with contextlib.suppress(ProcessLookupError):
        return os.getpgid(pid)
    return None


def _is_outside(facts: ProcessStatus, sessions: set[int]) -> bool:
    """Whether the process is outside `sessions`.  Shims do not count: they read for jobs that are away."""
    return facts.sid not in sessions and not is_helper(facts.pid, "home", "placer")
