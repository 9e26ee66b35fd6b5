"""Finds the busy processes of this machine and their CPU time, by a cheap scan of /proc once a second.

New processes are read at once, idle ones on every fourth scan, long-idle ones on every sixteenth, kernel threads never.
An idle process is read on every scan if it or its parent was busy lately, as a worker before its first task.
CPU time covers all threads; run delay comes from schedstat. Read-only, and never waits. Source of the fields:
proc_pid_stat(5), Documentation/scheduler/sched-stats.rst.
"""

import os
import time
from collections.abc import Container, Mapping
from dataclasses import dataclass

from migrated.probe.status import read_schedstat, state_of
from omdiscd.balancing.sampling.traffic import Traffic, traffic_of, uncounted_s
from omprotocol.proc_stat import ProcStat

NEW_PER_SCAN = 400
"""Of more new processes, the latest and their ancestors are read first, and the others in the next scans."""
_IDLE_EVERY = 4
_ASLEEP_EVERY = 16
_ASLEEP_AFTER = 4  # consecutive idle samples
_LATELY_S, _LATELY_MAX = 20.0, 256
_DEMAND_HALF_LIFE_S = 1.0
_FORKED_WITHOUT_EXEC = 0x40  # PF_FORKNOEXEC
_KERNEL_PARENT = 2
_MAX_THREADS_READ = 64
_TICKS = os.sysconf("SC_CLK_TCK")
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
_BUSY_SHARE = 0.01
_IDLE_AFTER_S = 0.2  # between two scans that are closer together, a busy process need not have run
_NANOSECOND = 1e-9
_NO_TRAFFIC = Traffic()


@dataclass(slots=True)
class Seen:
    """The last sample of a process. Times are in seconds; `cpu_s` and `run_delay_s` are lifetime totals."""

    pid: int
    start_ticks: int
    parent: int
    group: int
    session: int
    terminal: int
    uid: int
    command: str
    threads: int
    cpu_s: float
    run_delay_s: float
    rss_bytes: int
    busy: bool
    looked_at: float
    idle_looks: int = 0
    traffic: Traffic = _NO_TRAFFIC
    uncounted_s: float = 0.0
    active_at: float = 0.0
    system_s: float = 0.0
    demand: float = 1.0
    """The processors that it has used or waited for in the last seconds."""
    inherited_bytes: int = 0
    """An estimate of the part of `rss_bytes` that it has shared with its parent since its fork."""
    has_idle_priority: bool = False

    @property
    def key(self) -> tuple[int, int, str]:
        """Changes if the PID is reused, and with most execs."""
        return self.pid, self.start_ticks, self.command


class Sampler:
    """Scans /proc and caches the samples, so that idle processes cost almost nothing."""

    def __init__(self) -> None:
        self._seen: dict[int, Seen] = {}
        self._kernel: set[int] = set()
        self._scan_count = 0

    @property
    def processes(self) -> Mapping[int, Seen]:
        """The last sample of every process, busy or not, by PID."""
        return self._seen

    def sweep(self, now: float, always: Container[int] = ()) -> list[Seen]:
        """Return the processes that ran or were runnable since their last sample, plus those in `always`, by PID."""
        self._scan_count += 1
        pids = {int(name) for name in os.listdir("/proc") if name.isdigit()}
        pids.discard(os.getpid())  # the daemon itself is always running during a scan
        self._kernel &= pids
        for pid in self._seen.keys() - pids:
            del self._seen[pid]
        lately = {pid for pid, one in self._seen.items() if one.active_at and now - one.active_at < _LATELY_S} - {1}
        watched = [pid for pid, one in self._seen.items() if not one.busy and (pid in lately or one.parent in lately)]
        due = set(watched[-_LATELY_MAX:])
        postponed = set(sorted(pids - self._kernel - self._seen.keys())[:-NEW_PER_SCAN])
        for pid in sorted(pids - self._kernel - postponed):
            before = self._seen.get(pid)
            if before is not None and not before.busy and pid not in due:
                every = _ASLEEP_EVERY if before.idle_looks >= _ASLEEP_AFTER else _IDLE_EVERY
                if (pid + self._scan_count) % every:
                    continue
            self._sample(pid, before, now)
        while postponed and (parents := postponed.intersection(one.parent for one in self._seen.values())):
            postponed -= parents
            for pid in parents:
                self._sample(pid, None, now)
        return [self._seen[pid] for pid in sorted(self._seen) if self._seen[pid].busy or pid in always]

    def look_at(self, pid: int, now: float) -> Seen | None:
        """One process as it is now, busy or not; None if it has ended or is a kernel thread."""
        self._sample(pid, None, now)
        return self._seen.get(pid)

    def command_of(self, pid: int) -> str:
        """The name of a process in its last sample; empty if unknown."""
        return self._seen[pid].command if pid in self._seen else ""

    def _sample(self, pid: int, before: Seen | None, now: float) -> None:
        try:
            fields = ProcStat.read(pid)
            if pid == _KERNEL_PARENT or fields.ppid == _KERNEL_PARENT:
                self._kernel.add(pid)
                self._seen.pop(pid, None)
                return
            start_ticks = fields.start_ticks
            if before is not None and before.start_ticks != start_ticks:
                before = None
            threads = fields.num_threads
            cpu_s = fields.cpu_ticks / _TICKS
            known = before.cpu_s if before is not None else 0.0
            # The state is that of the main thread, which may only wait.  Later samples have the CPU time to go by.
            is_runnable = fields.state == "R" or (before is None and threads > 1 and _has_runnable_thread(pid))
            changed = before is None or cpu_s > known or is_runnable
            delay_s = _run_delay_s(pid, threads) if changed else (before.run_delay_s if before else 0.0)
            # Reread the uid: cron, su and sshd start jobs as root, and drop privileges within one clock tick.
            uid = os.stat(f"/proc/{pid}").st_uid
        except OSError, ValueError, IndexError:
            self._seen.pop(pid, None)
            return
        elapsed_s = now - before.looked_at if before is not None else 1.0
        # The sum of the run delays falls when a thread ends.
        used_s = cpu_s - known + (max(0.0, delay_s - before.run_delay_s) if before is not None else 0.0)
        busy = is_runnable or (before is not None and used_s > _BUSY_SHARE * max(elapsed_s, 0.01))
        active_at = now if busy else before.active_at if before is not None else 0.0
        busy = busy or (before is not None and before.busy and now - active_at < _IDLE_AFTER_S)
        busy = busy and not (fields.state == "Z" and threads <= 1)
        traffic = before.traffic if before is not None else _NO_TRAFFIC
        traffic = traffic_of(pid, traffic) if busy else traffic
        rss_bytes, system_s = fields.rss * _PAGE_BYTES, fields.stime / _TICKS
        parent = self._seen.get(fields.ppid) if fields.flags & _FORKED_WITHOUT_EXEC else None
        untouched_bytes = max(0, rss_bytes - fields.minflt * _PAGE_BYTES)  # each page of its own took a fault
        life_s = max(time.clock_gettime(time.CLOCK_BOOTTIME) - start_ticks / _TICKS, 1 / _TICKS)
        if before is None:
            demand = 1.0 if is_runnable else 0.0
        else:
            weight = min(1.0, max(elapsed_s / life_s, 1 - 0.5 ** (elapsed_s / _DEMAND_HALF_LIFE_S)))
            demand = before.demand + weight * (used_s / max(elapsed_s, 0.01) - before.demand)
        self._seen[pid] = Seen(
            pid=pid,
            start_ticks=start_ticks,
            parent=fields.ppid,
            group=fields.pgrp,
            session=fields.session,
            terminal=fields.tty_nr,
            uid=uid,
            command=fields.command,
            threads=threads,
            cpu_s=cpu_s,
            run_delay_s=delay_s,
            rss_bytes=rss_bytes,
            busy=busy,
            looked_at=now,
            idle_looks=0 if busy or before is None else before.idle_looks + 1,
            traffic=traffic,
            uncounted_s=uncounted_s(system_s, traffic, fields.minflt, rss_bytes),
            active_at=active_at,
            system_s=system_s,
            demand=demand,
            inherited_bytes=min(parent.rss_bytes, untouched_bytes) if parent is not None else 0,
            has_idle_priority=fields.policy == os.SCHED_IDLE,
        )


def cpu_used_s(pid: int, with_children: bool = False) -> float:
    """CPU time of all threads of a process in its life here, optionally with its reaped children; 0 if it is gone."""
    try:
        fields = ProcStat.read(pid)
        return (fields.cpu_ticks + with_children * fields.childrens_ticks) / _TICKS
    except OSError, ValueError, IndexError:
        return 0.0


def resident_bytes(pid: int) -> float:
    """Memory of a process that is in RAM; 0 when it is gone."""
    try:
        with open(f"/proc/{pid}/statm", encoding="ascii") as file:
            return float(int(file.read().split()[1]) * _PAGE_BYTES)
    except OSError, ValueError, IndexError:
        return 0.0


def uptime_s() -> float:
    """Seconds since the machine started, the clock of `start_ticks`."""
    with open("/proc/uptime", encoding="ascii") as file:
        return float(file.read().split()[0])


def age_s(seen: Seen, uptime: float) -> float:
    """Seconds since the process started."""
    return max(0.0, uptime - seen.start_ticks / _TICKS)


def _threads_of(pid: int) -> list[str]:
    return os.listdir(f"/proc/{pid}/task")[:_MAX_THREADS_READ]


def _has_runnable_thread(pid: int) -> bool:
    return any(state_of(int(name)) == "R" for name in _threads_of(pid))


def _run_delay_s(pid: int, threads: int) -> float:
    if threads <= 1:
        return _delay_of(pid)
    return sum(_delay_of(f"{pid}/task/{name}") for name in _threads_of(pid))


def _delay_of(task: int | str) -> float:
    try:
        return read_schedstat(task)[1] * _NANOSECOND
    except OSError, ValueError, IndexError:
        return 0.0
