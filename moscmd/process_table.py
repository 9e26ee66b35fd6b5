"""Samples the processes of this node from /proc and computes their CPU usage, for `mtop`.

A migrated process is shown with its usage on the host, if the daemon knows it, since the deputy at home uses almost
nothing.
"""

import os
import time
from collections.abc import Callable
from dataclasses import dataclass

from moscmd.process_places import Places
from omprotocol.proc_stat import ProcStat
from omprotocol.process_rows import local_pids, user_name

TICKS_PER_S = os.sysconf("SC_CLK_TCK")
PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")


@dataclass(frozen=True, slots=True)
class Process:
    """One row of the process table. `cpu_percent` is relative to one CPU and covers the time since the last sample."""

    pid: int
    user: str
    node: int
    nmigs: int
    lock: bool
    state: str
    priority: int
    nice: int
    vsize_bytes: int
    rss_bytes: int
    cpu_percent: float
    mem_percent: float
    time_s: float
    command: str


SORTS: dict[str, Callable[[Process], object]] = {
    "cpu": lambda p: (-p.cpu_percent, -p.time_s, p.pid),
    "mem": lambda p: (-p.rss_bytes, p.pid),
    "time": lambda p: (-p.time_s, p.pid),
    "pid": lambda p: p.pid,
    "node": lambda p: (-p.node, p.pid),
    "nmigs": lambda p: (-p.nmigs, p.pid),
    "user": lambda p: (p.user, p.pid),
}


class ProcessReader:
    """Reads the process list, and keeps the CPU times of the previous sample to compute percentages."""

    def __init__(self) -> None:
        self._before: dict[tuple[int, int], float] = {}
        self._sampled_at = 0.0
        self._memory_bytes = _total_memory()

    def look(self, places: Places, with_arguments: bool = False) -> list[Process]:
        """Sample the processes that are not hidden. The first sample averages CPU usage over each one's lifetime."""
        now = time.monotonic()
        uptime_s = time.clock_gettime(time.CLOCK_BOOTTIME)
        elapsed_s = now - self._sampled_at
        after: dict[tuple[int, int], float] = {}
        rows: list[Process] = []
        for pid in sorted(local_pids() if places.earlier is None else places.earlier):
            if places.hides(pid):
                continue
            try:
                row = self._row(pid, places, uptime_s, elapsed_s, after, with_arguments)
            except OSError, ValueError, IndexError:
                continue  # the process exited while we were reading it
            rows.append(row)
        self._before, self._sampled_at = after, now
        return rows

    def _row(
        self,
        pid: int,
        places: Places,
        uptime_s: float,
        elapsed_s: float,
        after: dict[tuple[int, int], float],
        with_arguments: bool,
    ) -> Process:
        fields = ProcStat.read(pid)
        place = places.of(pid)
        time_s = fields.cpu_ticks / TICKS_PER_S if place.cpu_s is None else place.cpu_s
        start_ticks = fields.start_ticks
        key = (pid, start_ticks)
        after[key] = time_s
        if key in self._before and elapsed_s > 0:
            used = (time_s - self._before[key]) / elapsed_s
        elif self._sampled_at:
            used = time_s / elapsed_s if elapsed_s > 0 else 0.0
        else:
            used = time_s / max(uptime_s - start_ticks / TICKS_PER_S, 1.0)
        rss_bytes = fields.rss * PAGE_BYTES if place.rss_bytes is None else place.rss_bytes
        command = fields.command
        return Process(
            pid=pid,
            user=user_name(os.stat(f"/proc/{pid}").st_uid),
            node=places.node(pid),
            nmigs=place.nmigs,
            lock=place.lock,
            state=fields.state,
            priority=fields.priority,
            nice=fields.nice,
            vsize_bytes=fields.vsize,
            rss_bytes=rss_bytes,
            cpu_percent=max(0.0, 100.0 * used),
            mem_percent=100.0 * rss_bytes / self._memory_bytes,
            time_s=time_s,
            command=(_arguments(pid) or command) if with_arguments else command,
        )


def _arguments(pid: int) -> str:
    with open(f"/proc/{pid}/cmdline", "rb") as line:
        return line.read(4096).rstrip(b"\0").replace(b"\0", b" ").decode("utf-8", "replace")


def _total_memory() -> int:
    return os.sysconf("SC_PHYS_PAGES") * PAGE_BYTES
