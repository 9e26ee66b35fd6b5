"""Detects address space that is mapped but unused; sanitizers and some runtimes have terabytes.  Read-only.

CRIU's dump takes 4 MB and about 20 ms for each GiB of private mappings, whether they have pages or not
(create_page_pipe in criu/page-pipe.c).  It is therefore shown only the first page of a *reserved range*: a large
anonymous mapping without access and without pages.
"""

import contextlib
from collections.abc import Iterable
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.core.reasons.staying import Why
from migrated.probe.maps import empty_mappings, maps_lines
from migrated.probe.status import read_facts
from omprotocol.reason import NO_REASON, Reason

DUMP_LIMIT_BYTES: Final = 128 << 30
"""With more unused space than this, a dump would keep a process frozen for more than a few seconds."""
PAGEMAP_LIMIT_BYTES: Final = 1 << 40
"""The corresponding limit for reading all of /proc/PID/pagemap."""
RANGE_MIN_BYTES: Final = 1 << 30


def reserved_ranges(pid: int) -> dict[int, int]:
    """The end of each reserved range, by its start; empty if the process has ended.  May walk all its page tables."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        closed = (line.bounds for line in maps_lines(pid, " ---p ") if line.permissions == "---p" and line.inode == "0")
        if large := [(start, end) for start, end in closed if end - start >= RANGE_MIN_BYTES]:
            empty = empty_mappings(pid)
            return dict(bounds for bounds in large if bounds in empty)
    return {}


def reserved_reason(pids: Iterable[int], limit_bytes: int = DUMP_LIMIT_BYTES) -> Reason:
    """A refusal reason if these processes together have too many unused mappings; otherwise ""."""
    processes = []
    for pid in pids:
        with contextlib.suppress(ProcessGone):
            processes.append(read_facts(pid))
    used_bytes = sum(facts.memory_bytes for facts in processes)
    allowed_bytes = limit_bytes + 2 * used_bytes
    if sum(facts.size_bytes for facts in processes) <= allowed_bytes:
        return NO_REASON
    reserved_bytes = sum(_dumped_bytes(facts.pid) for facts in processes)
    if reserved_bytes <= allowed_bytes:
        return NO_REASON
    return Why.RESERVED_MEMORY(reserved_gib=reserved_bytes >> 30)


def _dumped_bytes(pid: int) -> int:
    """The total size of the mappings that CRIU dumps: all except reserved ranges and shared files with a name."""
    total = -sum(end - start for start, end in reserved_ranges(pid).items())
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        for line in maps_lines(pid):
            if not line.is_shared or line.name.endswith(" (deleted)"):
                start, end = line.bounds
                total += end - start
    return total
