"""What must hold between a process and its descendants so that they can move as a whole.  Reads only."""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Container

from migrated.linux.libc import libc
from migrated.probe.status import EXIT_SIGNAL, ProcessFacts, ProcessVanished, children, read_syscall, stat_fields

IN_VFORK = "clone_vm"
"""openMosix's word: here, that a child has not yet begun its own program."""
STAND_IN = "om-children"
"""Name of the process that a deputy gets for its children born away."""
_SYS_KCMP = 312
_KCMP_VM = 1
_KCMP_FILES, _KCMP_FS = 2, 3
_TABLES = {_KCMP_FILES: "table of descriptors", _KCMP_FS: "working directory"}
_WAITING = ([61], [130], [247])
"""wait4, rt_sigsuspend or waitid, of an only thread."""


def family_reasons(root: ProcessFacts, members: list[ProcessFacts]) -> list[str]:
    """Why `root` and its living descendants cannot be parted from their home together; empty when they can."""
    reasons = []
    family = {root.pid, *(one.pid for one in members)}
    parents = {root.pid: root} | {one.pid: one for one in members}
    staying = _with_others({one.pgid for one in members} - family - {root.pgid, root.sid}, family)
    for one in members:
        if (one.uids, one.gids, one.groups) != (root.uids, root.gids, root.groups):
            reasons.append(f"its child process {one.pid} belongs to another user")
        if one.sid not in (family | {root.sid}) or one.pgid in staying:
            reasons.append(f"its child process {one.pid} is in a group that stays")
        if one.ppid in parents and in_vfork(one.ppid, one.pid):
            reasons.append(IN_VFORK)
        elif reason := exit_signal_reason(one.pid):
            reasons.append(reason)
    return reasons


def exit_signal_reason(child: int) -> str:
    """Its copy would be a child like any other, with SIGCHLD; "" when it is one, or is gone."""
    with contextlib.suppress(ProcessVanished):
        if int(stat_fields(child)[EXIT_SIGNAL]) != signal.SIGCHLD:
            return "a child of it was cloned to end without SIGCHLD"
    return ""


def thread_reason(pid: int) -> str:
    """What a thread has for itself by unshare(2), though copies have all in common; "" for nothing."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        for tid in set(map(int, os.listdir(f"/proc/{pid}/task"))) - {pid}:
            for kind, what in _TABLES.items():
                if libc.syscall(_SYS_KCMP, pid, tid, kind, 0, 0) > 0 and _lives(tid) and _lives(pid):
                    return f"one of its threads has a {what} of its own"
    return ""


def sharing_reasons(facts: ProcessFacts) -> list[str]:
    """Why a process at home cannot have a deputy of its own: see clone(2)."""
    shared = [what for kind, what in _TABLES.items() if libc.syscall(_SYS_KCMP, facts.pid, facts.ppid, kind, 0, 0) == 0]
    reasons = [f"it has one {what} with its parent" for what in shared]
    return [*reasons, reason] if facts.threads > 1 and (reason := thread_reason(facts.pid)) else reasons


def _lives(tid: int) -> bool:
    """A thread that ends gives up its memory before its tables."""
    with contextlib.suppress(OSError):
        return bool(os.readlink(f"/proc/{tid}/exe"))
    return False


def _with_others(groups: set[int], family: set[int]) -> set[int]:
    """Those of the process groups in which somebody is who is not of the family."""
    found = set()
    for name in os.listdir("/proc") if groups else ():
        if name.isdigit() and int(name) not in family:
            with contextlib.suppress(ProcessVanished):
                state, parent, group = stat_fields(int(name))[:3]
                if state != "Z" or int(parent) not in family:
                    found.add(int(group))
    return groups & found


def waits_for_end(pid: int, family: Container[int]) -> bool:
    """Whether the process does nothing but wait for its only child, which is one of `family` or does the same."""
    with contextlib.suppress(OSError, ProcessVanished):
        while [read_syscall(f"{pid}/task/{tid}").number for tid in os.listdir(f"/proc/{pid}/task")] in _WAITING:
            if len(found := children(pid)) != 1:
                break
            if (pid := found[0]) in family:
                return True
    return False


def waits_in_vfork(pid: int) -> bool:
    """Whether the process waits for a child that still runs in its memory: it cannot be stopped before that ends."""
    with contextlib.suppress(ProcessVanished):
        return any(in_vfork(pid, child) for child in children(pid))
    return False


def in_vfork(parent: int, child: int) -> bool:
    """Whether the child still runs in its parent's memory, who waits for it and cannot be stopped."""
    return int(libc.syscall(_SYS_KCMP, parent, child, _KCMP_VM, 0, 0)) == 0
