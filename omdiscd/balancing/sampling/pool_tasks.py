"""Estimates how many tasks a pool's worker does at home, from the kernel's counts of reads and writes.  Read-only.

A worker is a process with named semaphores.  For each task it reads a length and a message, and writes a result.  The
pool's main process, which is its parent or the parent of its fork server, writes the task.  The least of these three
counts is the estimate, so that the worker's own use of files does not count as tasks.
"""

import contextlib
from collections import Counter
from collections.abc import Container, Mapping
from typing import NamedTuple

from balancer.events import RecentTasks
from migrated.core.errors import ProcessGone
from migrated.probe.maps import SEMAPHORE_PREFIX, maps_lines
from migrated.probe.status import parent_of
from omdiscd.balancing.sampling.sampler import Seen
from omdiscd.balancing.sampling.traffic import io_counters
from omdiscd.io.program_keys import is_wide

HALF_LIFE_CPU_S = 0.25
"""The tasks of a pool can change at any time, so only the latest count."""


class _Counts(NamedTuple):
    cpu_s: float = 0.0
    reads: int = 0
    writes: int = 0
    size_bytes: int = 0
    main_writes: int = 0
    main_bytes: int = 0


class PoolTasks:
    """The recent tasks of the busy workers, by PID and start time."""

    def __init__(self) -> None:
        self._known: dict[tuple[int, int], tuple[int, _Counts, RecentTasks]] = {}
        """The PID of the main process, the counts at the last sample, and the result."""

    def recent(self, entry: Seen) -> RecentTasks | None:
        """Take a new sample of a job into account.  None if it is no worker, or has not finished a task."""
        key = entry.pid, entry.start_ticks
        if key not in self._known and not (entry.traffic.last_reads and _has_semaphores(entry.pid)):
            return None
        with contextlib.suppress(OSError, ProcessGone):  # the main process has ended
            main, before, recent = self._known.get(key) or _new_worker(entry)
            counts = _counts_of(entry, main)
            recent = _updated(recent, before, counts)
            self._known[key] = main, counts, recent
            return recent if recent.tasks else None
        return None

    def pool_sizes(self) -> dict[int, int]:
        """By the PID of each worker that has gone on to a second task: how many such workers its pool has."""
        mains = {pid: main for (pid, _), (main, seen, _) in self._known.items() if seen.reads >= 4 and seen.writes}
        sizes = Counter(mains.values())
        return {pid: sizes[main] for pid, main in mains.items()}

    def wide_pools(self, processes: Mapping[int, Seen]) -> dict[int, list[Seen]]:
        """By the PID of its main process: the workers of each pool below `mosrun --wide`."""
        pools: dict[int, list[Seen]] = {}
        for (pid, _), (main, _, recent) in self._known.items():
            if recent.is_declared and pid in processes:
                pools.setdefault(main, []).append(processes[pid])
        return pools

    def keep_only(self, pids: Container[int]) -> None:
        """Forget the other processes."""
        self._known = {key: known for key, known in self._known.items() if key[0] in pids}


def _updated(recent: RecentTasks, before: _Counts, after: _Counts) -> RecentTasks:
    new = _Counts._make(max(0, late - early) for early, late in zip(before, after, strict=True))
    kept = 0.5 ** (new.cpu_s / HALF_LIFE_CPU_S)
    return RecentTasks(
        tasks=kept * recent.tasks + min(new.reads / 2, new.writes, new.main_writes),
        size_bytes=kept * recent.size_bytes + min(new.size_bytes, new.main_bytes),
        cpu_s=kept * recent.cpu_s + new.cpu_s,
        is_declared=recent.is_declared,
    )


def _new_worker(entry: Seen) -> tuple[int, _Counts, RecentTasks]:
    main = entry.parent if _has_semaphores(entry.parent) else parent_of(entry.parent)
    return main, _Counts(), RecentTasks(is_declared=is_wide(entry.pid))


def _counts_of(entry: Seen, main: int) -> _Counts:
    read_bytes, written_bytes, reads, writes = entry.traffic.counters
    main_read_bytes, main_written_bytes, _, main_writes = io_counters(main)
    main_bytes = main_read_bytes + main_written_bytes
    return _Counts(entry.cpu_s, reads, writes, read_bytes + written_bytes, main_writes, main_bytes)


def _has_semaphores(pid: int) -> bool:
    with contextlib.suppress(OSError):  # it has ended
        return any(line.is_semaphore for line in maps_lines(pid, SEMAPHORE_PREFIX))
    return False
