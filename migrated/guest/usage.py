"""What a body uses on its host, for `mps` and the balancer at home."""

import contextlib
import itertools
import os
from collections.abc import Iterable, Iterator, Mapping

from migrated.core.errors import ProcessGone
from migrated.linux.procfs import innermost_id
from migrated.probe.maps import read_threads
from migrated.probe.status import children_or_empty, read_schedstat, stat_fields
from migrated.probe.tree_memory import estimated_bytes, living_facts
from migrated.wire.messages import UsageReport

_CLOCK_TICKS = os.sysconf("SC_CLK_TCK")
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
_IDS_MAX, _THREADS_MAX = 1024, 64
"""They bound the cost of a report."""


def usage_of(pid: int, members: Mapping[int, int]) -> UsageReport:
    """CPU time and memory of the process `pid` on this machine; zero if it is gone.

    `members`: for each descendant, its PID in the jail -> its PID on this machine.
    """
    cpu_s, rss_bytes = _use(pid)
    tree = living_facts([pid, *members.values()])
    uses = {inner: _use(outer) for inner, outer in members.items()}
    run_delay_s = sum(map(_run_delay_s, [pid, *members.values()][:_THREADS_MAX]))
    return UsageReport(
        cpu_s=cpu_s,
        rss_bytes=rss_bytes,
        run_delay_s=run_delay_s,
        members=uses,
        swap_bytes=sum(one.swap_bytes for one in tree),
        tree_bytes=estimated_bytes(tree),
    )


def ids_of(pids: Iterable[int]) -> set[int]:
    """The ids in the jail of these processes' children, zombies included, and of their threads but the main ones."""
    return set(itertools.islice(itertools.chain.from_iterable(map(_ids, pids)), _IDS_MAX))


def _ids(pid: int) -> Iterator[int]:
    with contextlib.suppress(ProcessGone):
        for tid in (*children_or_empty(pid), *read_threads(pid)[1:]):
            with contextlib.suppress(OSError):  # it has ended
                yield innermost_id(tid)


def _use(pid: int) -> tuple[float, int]:
    with contextlib.suppress(ProcessGone, OSError, ValueError, IndexError):
        fields = stat_fields(pid)
        return fields.cpu_ticks / _CLOCK_TICKS, fields.rss * _PAGE_BYTES
    return 0.0, 0


def _run_delay_s(pid: int) -> float:
    """Time that the threads have waited in a run queue (Documentation/scheduler/sched-stats.rst); 0 if unknown.

    All of them count: at a barrier the main thread sleeps while the others wait for a processor.
    """
    delay_ns = 0
    with contextlib.suppress(ProcessGone):
        for tid in read_threads(pid)[:_THREADS_MAX]:
            with contextlib.suppress(OSError, ValueError, IndexError):  # it has ended
                delay_ns += read_schedstat(f"{pid}/task/{tid}")[1]
    return delay_ns * 1e-9
