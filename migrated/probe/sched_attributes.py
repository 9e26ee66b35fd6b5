"""Thread attributes that a move carries itself: CPU affinity, policy, I/O priority, timer slack, personality.

The main thread's entry also has the process's OOM score adjustment, core dump filter and stop state.  Entries are kept
by thread id; a thread without one has the defaults.  Nothing here fails: a node skips a setting that it cannot apply.
"""

import contextlib
import errno
import os
from collections.abc import Iterable, Mapping
from pathlib import Path

import msgspec

from migrated.core.affinity import asked_for
from migrated.core.errors import ProcessGone
from migrated.linux import syscalls
from migrated.linux.procfs import innermost_id, read_proc
from migrated.probe.status import is_stop_told, personality_of, stat_fields

_NUMBER_BYTES = 32
_DEFAULT_SLACK_NS = 50_000
_DEFAULT_CORE_FILTER = 0x33
_UNKNOWN_SCORE = -1001
READ_IMPLIES_EXEC = 0x0400000
"""A personality flag that execve(2) clears, so a restored process cannot inherit it through CRIU."""


class Attributes(msgspec.Struct, omit_defaults=True):
    """The attributes of one thread; 0 or empty means the default.  `oom_score_adj`, `coredump_filter`: see proc(5)."""

    processors: list[int] = []  # as it was asked for: see migrated.core.affinity
    policy: int = 0
    io_priority: int = 0
    timer_slack_ns: int = 0
    personality: int = 0  # only the thread itself can set it; the guest shim injects that call
    oom_score_adj: int = 0
    coredump_filter: int = _DEFAULT_CORE_FILTER
    is_stopped: bool = False  # this and the next: main thread only
    is_stop_told: bool = False


class SchedulerSettings(msgspec.Struct, omit_defaults=True):
    """The settings of a process that `renice`, `taskset` and `prlimit` can change from outside.

    `processors`: the CPU affinity by thread id.  `limits`: (soft, hard) by RLIMIT_ number.
    """

    nice: int | None = None
    processors: dict[int, list[int]] = {}
    limits: dict[int, tuple[int, int]] = {}


def read_attributes(pids: Iterable[int], affinities: Mapping[int, list[int]] | None = None) -> dict[int, Attributes]:
    """The attributes of these processes' threads, by id in their own PID namespace.

    `affinities`: on a host, the `processors` with which the threads arrived or that home has set since, by that id.
    """
    available, everywhere = os.sched_getaffinity(0), set(range(os.cpu_count() or 1))
    found = {}
    for pid in pids:
        with contextlib.suppress(ProcessGone, OSError, ValueError, StopIteration):
            stat = stat_fields(pid)
            for tid in map(int, os.listdir(f"/proc/{pid}/task")):
                allowed = os.sched_getaffinity(tid)
                before = _arrived_with(tid, pid, affinities) if affinities else []
                one = attributes_of_thread(tid)
                one.processors = asked_for(allowed, allowed if allowed >= everywhere else available, before)
                if tid == pid:
                    one.is_stopped, one.is_stop_told = stat.state == "T", is_stop_told(stat)
                    add_process_attributes(pid, one)
                found[innermost_id(tid)] = one
    return found


def attributes_of_thread(tid: int) -> Attributes:
    """The attributes of one thread as they are here, without its affinity.  Raises OSError, ProcessGone."""
    slack_ns = int(read_proc(tid, "timerslack_ns", _NUMBER_BYTES))
    return Attributes(
        policy=os.sched_getscheduler(tid),
        io_priority=syscalls.io_priority(tid),
        timer_slack_ns=0 if slack_ns == _DEFAULT_SLACK_NS else slack_ns,
        personality=personality_of(tid),
    )


def add_process_attributes(pid: int, attributes: Attributes) -> None:
    """Add to the attributes of a main thread those that belong to its process.  Raises OSError."""
    attributes.oom_score_adj = int(read_proc(pid, "oom_score_adj", _NUMBER_BYTES))
    if not (coredump_filter := read_proc(pid, "coredump_filter", _NUMBER_BYTES)):
        raise ProcessLookupError(errno.ESRCH, f"process {pid} is exiting")  # the value is kept with its memory
    attributes.coredump_filter = int(coredump_filter, 16)


def _arrived_with(tid: int, pid: int, affinities: Mapping[int, list[int]]) -> list[int]:
    """The entry of a thread.  For one that was created here, that of its main thread or its nearest ancestor."""
    with contextlib.suppress(ProcessGone, OSError):  # an ancestor has ended just now
        while (own := innermost_id(tid)) not in affinities:
            if own == 1:
                return []
            tid = pid = pid if tid != pid else stat_fields(pid).ppid
        return affinities[own]
    return []


def needs_other_personality(personality: int, threads: Mapping[int, Attributes]) -> bool:
    """Whether a thread needs a personality other than the one it inherits from a restore run with `personality`."""
    return any(one.personality not in (0, personality & ~READ_IMPLIES_EXEC) for one in threads.values())


def write_attributes(pids: Iterable[int], wanted: Mapping[int, Attributes]) -> None:
    """Apply the attributes to the threads of newly restored processes, as far as this node can.  Raises OSError.

    The OOM score adjustment is always written: it is the daemon's so far, and root's write also sets its lower bound.
    """
    for pid in pids:
        for tid in map(int, os.listdir(f"/proc/{pid}/task")):
            one = wanted.get(innermost_id(tid), Attributes())
            restored = Attributes(policy=one.policy, oom_score_adj=_UNKNOWN_SCORE if tid == pid else one.oom_score_adj)
            change_attributes(tid, restored, one)


def sync_attributes(pids: Iterable[int], bodies: Mapping[int, Attributes]) -> None:
    """Give the threads of these processes the current attributes of their bodies.  The caller is root."""
    present = read_attributes(pids)
    for tid in present.keys() | bodies.keys():
        change_attributes(tid, present.get(tid, Attributes()), bodies.get(tid, Attributes()))


def change_attributes(tid: int, present: Attributes, wanted: Attributes) -> None:
    """Apply those of the attributes `wanted` that differ from `present`, except the personality.  Needs root."""
    if wanted.processors != present.processors:
        with contextlib.suppress(OSError):
            os.sched_setaffinity(tid, wanted.processors or range(os.sysconf("SC_NPROCESSORS_CONF")))
    if wanted.policy != present.policy:
        with contextlib.suppress(OSError):
            os.sched_setscheduler(tid, wanted.policy, os.sched_param(0))
    if wanted.io_priority != present.io_priority:
        with contextlib.suppress(OSError):
            syscalls.set_io_priority(tid, wanted.io_priority)
    if wanted.timer_slack_ns != present.timer_slack_ns:
        with contextlib.suppress(OSError):
            Path(f"/proc/{tid}/timerslack_ns").write_text(str(wanted.timer_slack_ns or _DEFAULT_SLACK_NS))
    if wanted.oom_score_adj != present.oom_score_adj:
        with contextlib.suppress(OSError):
            Path(f"/proc/{tid}/oom_score_adj").write_text(str(wanted.oom_score_adj))
    if wanted.coredump_filter != present.coredump_filter:
        with contextlib.suppress(OSError):
            Path(f"/proc/{tid}/coredump_filter").write_text(str(wanted.coredump_filter))
