"""Checks the conditions under which a process and its descendants can move as a unit.  Read-only."""

import contextlib
import os
import signal
from collections.abc import Collection, Container

from migrated.core.errors import ProcessGone
from migrated.core.reasons.staying import Why
from migrated.core.refusals import of_child
from migrated.linux.libc import libc
from migrated.probe.shared_readings import possible_holders
from migrated.probe.status import ProcessStatus, children, parent_of, parent_threads, read_syscall, stat_fields
from omprotocol.reason import NO_REASON, Reason

_FLAGS, _FORKED_WITHOUT_EXEC = 6, 0x40  # the field of /proc/PID/stat, and PF_FORKNOEXEC
IN_VFORK = Why.IN_VFORK()
"""openMosix's keyword for a shared address space.  Here it means that a vforked child has not yet called execve."""
PROXY_CHILD_NAME = "om-children"
"""The name of the proxy child, which represents a deputy's children that were forked on the host."""
_FLAGS, _PF_EXITING = 6, 4
"""Field 9 of proc_pid_stat(5), counted from the state, and one of its bits."""
_SYS_KCMP = 312
_KCMP_VM = 1
_KCMP_FILES, _KCMP_FS = 2, 3
_TABLES = {_KCMP_FILES: "table of descriptors", _KCMP_FS: "working directory"}
_WAITING = ([61], [130], [247])
"""The system calls of a process whose only thread is in wait4, rt_sigsuspend or waitid."""


def tree_reasons(root: ProcessStatus, members: list[ProcessStatus]) -> list[Reason]:
    """Why `root` and its living descendants cannot leave home together; empty if they can."""
    reasons = []
    tree = {root.pid, *(one.pid for one in members)}
    parents = {root.pid: root} | {one.pid: one for one in members}
    staying = _groups_with_outsiders({one.pgid for one in members} - tree - {root.pgid, root.sid}, tree)
    for one in members:
        if (one.uids, one.gids, one.groups) != (root.uids, root.gids, root.groups):
            reasons.append(Why.CHILD_OF_OTHER_USER(member=one.pid))
        if one.sid not in (tree | {root.sid}) or one.pgid in staying:
            reasons.append(Why.CHILD_IN_OTHER_GROUP(member=one.pid))
        if one.ppid in parents and in_vfork(one.ppid, one.pid):
            is_proxy = one.comm == PROXY_CHILD_NAME  # it shares the memory of its deputy
            reasons.append(of_child(one.pid, Why.PROXY_CHILD(parent=one.ppid)) if is_proxy else IN_VFORK)
        elif reason := exit_signal_reason(one.pid):
            reasons.append(reason)
    return reasons


def exit_signal_reason(child: int) -> Reason:
    """A refusal reason if the child's exit signal is not SIGCHLD, as its copy's would be; otherwise ""."""
    with contextlib.suppress(ProcessGone):
        if stat_fields(child).exit_signal != signal.SIGCHLD:
            return Why.CHILD_EXIT_SIGNAL()
    return NO_REASON


def thread_reason(pid: int) -> Reason:
    """A refusal reason if a thread has unshared its descriptor table or working directory; otherwise "".

    The threads of a restored copy would share both.
    """
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        for tid in set(map(int, os.listdir(f"/proc/{pid}/task"))) - {pid}:
            for kind, what in _TABLES.items():
                if libc.syscall(_SYS_KCMP, pid, tid, kind, 0, 0) > 0 and _is_alive(tid) and _is_alive(pid):
                    return Why.THREAD_APART(what=what)
    return NO_REASON


def sharing_reasons(facts: ProcessStatus) -> list[Reason]:
    """Refusal reasons for a descriptor table or cwd that is shared with the parent, or not shared by all threads."""
    shared = [what for kind, what in _TABLES.items() if libc.syscall(_SYS_KCMP, facts.pid, facts.ppid, kind, 0, 0) == 0]
    reasons = [Why.SHARED_WITH_PARENT(what=what) for what in shared]
    return [*reasons, reason] if facts.threads > 1 and (reason := thread_reason(facts.pid)) else reasons


def _is_alive(tid: int) -> bool:
    """Whether the thread is not exiting.  An exiting thread releases its memory before its descriptor table."""
    with contextlib.suppress(OSError):
        return bool(os.readlink(f"/proc/{tid}/exe"))
    return False


def _groups_with_outsiders(groups: set[int], tree: set[int]) -> set[int]:
    """The process groups among `groups` that have a member outside the tree."""
    left = set(groups)
    for pid in possible_holders(_groups_of, left):
        if pid not in tree:
            with contextlib.suppress(ProcessGone):
                stat = stat_fields(pid)
                if stat.state != "Z" or stat.ppid not in tree:
                    left.discard(stat.pgrp)
    return groups - left


def _groups_of(pid: int) -> list[int]:
    return [stat_fields(pid).pgrp]


def is_outside(pid: int, pids: Container[int]) -> bool:
    """Whether a process exists, and neither is in `pids` nor descends from it.

    A running tree may have forked since its PIDs were listed.
    """
    try:
        ancestor = parent_of(pid)
    except ProcessGone:
        return False
    with contextlib.suppress(ProcessGone):  # an ancestor has ended, and left it an orphan
        while ancestor and ancestor not in pids:
            ancestor = parent_of(ancestor)
    return pid not in pids and ancestor not in pids


def orphans_among(pids: Collection[int], root: int) -> set[int]:
    """Those of the processes of a jail, other than `root`, whose parents have ended."""
    found = set()
    for pid in set(pids) - {root}:
        with contextlib.suppress(ProcessGone):
            if parent_of(pid) not in pids:
                found.add(pid)
    return found


def is_exiting(pid: int) -> bool:
    """Whether the process has begun to exit, but is not a zombie yet.  The freezer does not stop it then."""
    with contextlib.suppress(ProcessGone):
        fields = stat_fields(pid)
        return fields.state not in "ZX" and bool(fields.flags & _PF_EXITING)
    return False


def only_waits_for(pid: int, pids: Container[int]) -> bool:
    """Whether `pid` only waits for a process in `pids`, directly or through a chain of waiting processes.

    Each waiting process must have one thread and one child.
    """
    with contextlib.suppress(OSError, ProcessGone):
        while [read_syscall(f"{pid}/task/{tid}").number for tid in os.listdir(f"/proc/{pid}/task")] in _WAITING:
            if len(found := children(pid)) != 1:
                break
            if (pid := found[0]) in pids:
                return True
    return False


def is_forked(pid: int) -> bool:
    """Whether the process has not called execve(2) since its fork.  Raises ProcessGone."""
    return bool(stat_fields(pid).flags & _FORKED_WITHOUT_EXEC)


def is_forked_worker(pid: int) -> bool:
    """Whether the process runs its parent's program, and that parent does more than wait for it."""
    with contextlib.suppress(ProcessGone):
        return is_forked(pid) and not only_waits_for(parent_of(pid), [pid])
    return False


def waits_in_vfork(pid: int) -> bool:
    """Whether the process is suspended in vfork(2).  It cannot be stopped until the child execs or exits."""
    return bool(vforking_threads(pid))


def vforking_threads(pid: int) -> dict[int, int]:
    """The threads of the process that are suspended in vfork(2), each with the PID of its child."""
    with contextlib.suppress(ProcessGone):
        return {tid: child for child, tid in parent_threads(pid).items() if in_vfork(tid, child)}
    return {}


def in_vfork(parent: int, child: int) -> bool:
    """Whether the child still runs in its parent's memory, so that the parent is suspended and cannot be stopped."""
    return int(libc.syscall(_SYS_KCMP, parent, child, _KCMP_VM, 0, 0)) == 0
