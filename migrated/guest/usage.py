"""What a body uses on its host, for `mps` and the balancer at home."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator, Mapping

from migrated.core.errors import ProcessGone
from migrated.linux.procfs import innermost_id
from migrated.probe.maps import read_threads
from migrated.probe.status import ProcessVanished, read_schedstat, stat_fields
from migrated.wire.messages import UsageReport

_CLOCK_TICKS = os.sysconf("SC_CLK_TCK")
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
_THREADS_MAX = 256


def usage_of(pid: int, members: Mapping[int, int]) -> UsageReport:
    """CPU time and resident memory of the process `pid` on this machine; zero if it is gone.

    `members`: for each descendant, its PID in the jail -> its PID on this machine.
    """
    cpu_s, rss_bytes = _use(pid)
    uses = {inner: _use(outer) for inner, outer in members.items()}
    threads = [tid for one in (pid, *members.values()) for tid in _other_threads(one)]
    return UsageReport(cpu_s=cpu_s, rss_bytes=rss_bytes, run_delay_s=_run_delay_s(pid), members=uses, threads=threads)


def _other_threads(pid: int) -> Iterator[int]:
    """The ids in the jail of a process's threads, without the main one."""
    with contextlib.suppress(ProcessGone):
        for tid in read_threads(pid)[1:_THREADS_MAX]:
            with contextlib.suppress(OSError):  # it has ended
                yield innermost_id(tid)


def _use(pid: int) -> tuple[float, int]:
    with contextlib.suppress(ProcessVanished, OSError, ValueError, IndexError):
        fields = stat_fields(pid)
        return (int(fields[11]) + int(fields[12])) / _CLOCK_TICKS, int(fields[21]) * _PAGE_BYTES
    return 0.0, 0


def _run_delay_s(pid: int) -> float:
    """Time that the main thread has waited in a run queue (Documentation/scheduler/sched-stats.rst); 0 if unknown."""
    with contextlib.suppress(OSError, ValueError, IndexError):
        return read_schedstat(pid)[1] * 1e-9
    return 0.0
