"""Reads the kernel's CPU time counters of a stopped process tree, and derives totals and accounts from them.

From outside a process, its CPU clock is readable in nanoseconds, but user and system time only in ticks.  These are
rounded up on departure and down on arrival, so that the process never sees them decrease.
Sources: proc_pid_stat(5), clock_getcpuclockid(3), Documentation/scheduler/sched-stats.rst.
"""

import contextlib
import os
from collections.abc import Collection, Mapping
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.linux.clock import cpu_time_ns
from migrated.probe.maps import read_stat, read_threads
from migrated.probe.status import descendants, read_schedstat
from migrated.probe.timed_waits import innermost_tid
from migrated.resources.cputime.account import read_account
from migrated.resources.cputime.times import NO_TIME, Account, CpuUsage, Times

_TICK_NS: Final = 10**9 // os.sysconf("SC_CLK_TCK")
_STATE, _PARENT, _FAULTS_OF_CHILDREN, _OWN, _CHILDREN = 0, 1, 8, slice(11, 13), slice(13, 15)
_GONE: Final = (ProcessGone, OSError)
"""A process that is killed meanwhile is skipped.  The move notices its death elsewhere."""


def tree_usage(head: int, given: Mapping[int, Account]) -> dict[int, CpuUsage]:
    """The total CPU usage of the root `head` and of each descendant, by PID in their own namespace.

    `given` holds their accounts on arrival.  It is used for processes that have none in memory, as after execve(2).
    """
    used: dict[int, CpuUsage] = {}
    owed: dict[int, Times] = {}
    for pid, (number, children) in _tree_pids(head).items():
        with contextlib.suppress(*_GONE):
            if read_stat(pid).state == "Z":
                account = Account(own=owed.get(number, NO_TIME))
            else:
                account = (read_account(pid, number) or given.get(number) or Account()).settled(children)
            owed |= account.owed
            used[number] = account.added_to(_counted(pid, rounded_up=True))
    return used


def accounts_for(head: int, used: Mapping[int, CpuUsage]) -> dict[int, Account]:
    """The accounts that bring this kernel's counters up to `used`, for the root `head` and its descendants.

    Both mappings are keyed by PID in the processes' own namespace.
    """
    accounts: dict[int, Account] = {}
    for pid, (number, children) in reversed(_tree_pids(head).items()):
        if number in used:
            owed = {child: accounts[child].total for child in children if child in accounts}
            with contextlib.suppress(*_GONE):
                accounts[number] = Account.between(used[number], _counted(pid, rounded_up=False), owed)
    return accounts


def add_account(pid: int, fields: list[str]) -> None:
    """Add a process's account to the `fields` of its /proc/PID/stat, as its hooks do for times(2)."""
    with contextlib.suppress(*_GONE):
        number, children = _tree_pids(pid).get(pid, (0, set()))
        account = (read_account(pid, number) or Account()).settled(children)
        for part, more in ((_OWN, account.own), (_CHILDREN, account.children)):
            pairs = zip(fields[part], (more.user_ns, more.system_ns), strict=True)
            fields[part] = [str(int(ticks) + more_ns // _TICK_NS) for ticks, more_ns in pairs]


def heads(pids: Collection[int]) -> list[int]:
    """Those of the stopped processes `pids` whose parents are not among them: the root and the orphans."""
    found = []
    for pid in pids:
        with contextlib.suppress(*_GONE):
            if read_stat(pid).ppid not in pids:
                found.append(pid)
    return found


def _tree_pids(head: int) -> dict[int, tuple[int, set[int]]]:
    """PID on this machine -> the namespace PIDs of the process and of its children.  Parents come first."""
    tree: dict[int, tuple[int, set[int]]] = {}
    with contextlib.suppress(*_GONE):
        for pid in (head, *descendants(head)):
            with contextlib.suppress(*_GONE):
                tree[pid] = (number := innermost_tid(f"/proc/{pid}")), set()
                if (parent := tree.get(read_stat(pid).ppid)) is not None:
                    parent[1].add(number)
    return tree


def _counted(pid: int, *, rounded_up: bool) -> CpuUsage:
    def times(user_ticks: int, system_ticks: int, clock_ns: int) -> Times:
        user_ns, system_ns = user_ticks * _TICK_NS, system_ticks * _TICK_NS
        unknown_ns = min(max(clock_ns - user_ns - system_ns, 0), _TICK_NS) if rounded_up else 0
        return Times(user_ns + unknown_ns, system_ns + unknown_ns, clock_ns)

    threads = {}
    for tid in read_threads(pid):
        with contextlib.suppress(*_GONE):
            clock_ns = read_schedstat(tid)[0]
            thread = read_stat(pid, tid)
            threads[innermost_tid(f"/proc/{tid}")] = times(thread.utime, thread.stime, clock_ns)
    fields = read_stat(pid)
    own = times(fields.utime, fields.stime, cpu_time_ns(pid))
    # Reaped children have no CPU clock.  Any child that has run has had a page fault.
    most_ns = (fields.childrens_ticks + bool(fields.cminflt)) * _TICK_NS
    return CpuUsage(own, times(fields.cutime, fields.cstime, most_ns), threads)
